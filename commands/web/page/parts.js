// The pieces that several views show: badges, bars, buttons and the table of tasks.

import { path, post } from "./api.js";
import { html } from "./dom.js";
import { dated, duration, listed, precise, size, spelt } from "./format.js";

export const STATES = ["done", "failed", "running", "waiting", "deleted"];
const CONTEXT_CHARS = 4; // stay visible before the place where two names differ
const COMMAND_CHARS_MAX = 500; // in a table; the task's own view has all
const SHARED_CHARS_MIN = 6; // Cutting fewer would gain no room.

export const isUnfinished = (task) => task.state === "waiting" || task.state === "running";
export const badge = (state) => html("span.state." + state.replace(" ", "-"), {}, state);
export const empty = (...text) => html("div.card.empty", {}, ...text);
export const taskLink = (id, text = id) => html("a", { href: "#" + path("task", id), title: id }, text);
export const jobLink = (name, names = []) => html("a", { href: "#" + path("job", name), title: name }, telling(name, names));
export const section = (key, heading, ...content) => html("section", { "data-key": key }, html("h2", {}, heading), ...content);

/** A name among others. Where room is short, what it shares with the nearest is cut first. */
export function telling(name, names) {
	const letters = [...name];
	const shared = (other) => [...other, ""].findIndex((letter, index) => letter !== letters[index]);
	const start = Math.max(0, ...names.filter((other) => other !== name).map(shared)) - CONTEXT_CHARS;
	if (start < SHARED_CHARS_MIN) return name;
	return html("span.telling", {}, [letters.slice(0, start), letters.slice(start)].map((part) => html("span.cut", {}, part.join(""))));
}

/** The CSS colour of a job, from the number that the node gave it. Grey without a job. */
export const paint = (colour) => Number.isInteger(colour) ? `var(--job-${colour})` : "var(--waiting)";
export const swatch = (colour) => html("span.swatch.of-job", { style: `background-color: ${paint(colour)}` });

/** The directory of a job or task. If it is too long, its end stays visible. */
export function directory({ owner, directory: whole }) {
	if (!whole) return html("span.path");
	const home = "/home/" + owner.split("@")[0];
	const short = (whole + "/").startsWith(home + "/") ? "~" + whole.slice(home.length) : whole;
	return html("span.cut.path", { title: whole }, html("bdi", { dir: "ltr" }, short));
}

/** Ask main.js to draw the current view again now. */
export const refresh = () => dispatchEvent(new Event("refresh"));

let isActing = false;

/** A button that runs a command, such as ["retry", id], after an optional question. A double click counts once. */
export function action(label, words, question = "") {
	async function run(event) {
		if (isActing || event.detail > 1 || (question && !confirm(question))) return;
		isActing = true;
		event.target.disabled = true; // After a success, it stays so until the new state is drawn.
		const refusal = await post("do", words).then(() => null, (error) => error);
		isActing = false;
		event.target.disabled = !refusal;
		refresh();
		if (refusal) alert(refusal.message);
	}
	return html("button", { onclick: run, "data-key": label, title: "leoronic " + words.join(" ") }, label);
}

/** A row of buttons of which one is chosen. `options` are [value, label]. */
export function choices(options, chosen, choose) {
	return options.map(([value, label]) =>
		html("button", { onclick: () => choose(value), "aria-pressed": String(value === chosen) }, label));
}

/** A job's bar, with one part for each state. */
export function progress(job) {
	return html("div.bar.progress", { style: `--job: ${paint(job.colour)}` }, STATES.filter((state) => job[state]).map((state) =>
		html("div." + state, { title: `${job[state]} ${state}`, style: `flex: ${job[state]}` })));
}

/** The number of tasks in each of some states, as text. */
export const tally = (counts, states = STATES) =>
	states.filter((state) => counts[state]).map((state) => `${counts[state].toLocaleString("en")} ${state}`).join(", ");

/** "failed on old1 and old2", for a task or a job. */
export function failedOn({ failed_on: nodes, failures_unread: unread }) {
	return nodes.length ? "failed on " + listed(unread ? [...nodes, "perhaps others"] : nodes) : "failed";
}

/** Why a task waits, or where and why it failed. */
export const reasonOf = (task) => task.state === "failed" ? `${failedOn(task)}: ${causeOf(task)}` : spelt(task.reason);
export const causeOf = (task) => task.reason || `exit ${task.exit}`;

/** Name a task as the command line does: by its job and value, if it has them. */
export const titleOf = (task) => task.value ? `${task.name}[${task.value}]` : task.name || task.id;

export function taskAction(task) {
	if (task.retry) return false; // A command would act on that try.
	const again = shownState(task) === "done" && `${titleOf(task)} has succeeded. Run it again? That replaces its results.`;
	if (!isUnfinished(task)) return action("Retry", ["retry", task.id], again);
	const warning = task.state === "running" ? " It is running and will be stopped." : "";
	return action("Delete", ["del_task", task.id], `Delete ${titleOf(task)}, added by ${task.owner}?${warning}`);
}

/** What has become of a task. Its state alone may be out of date, or hide that its results did not come home. */
export function shownState(task) {
	if (task.retry) return "retried";
	if (task.stalled) return task.stalled === "paused" ? "paused" : "no contact";
	return task.undelivered ? "undelivered" : task.state;
}

/** Where a task was tried again, and how that went. */
export const retryNote = ({ retry }) => retry && html("div.prose", {}, "Its newest try is ", taskLink(retry[0]), ": " + retry[1]);

function timeOf(task, now) {
	if (task.duration !== null) return precise(task.duration);
	return task.state === "running" && task.started && !task.stalled ? duration(now - task.started) : "";
}

function taskRow(task, now, memory, tasks, nameOf) {
	const use = task.state === "running" && memory[task.id] && `uses ${size(memory[task.id])}`;
	return html("tr", { "data-key": task.id },
		html("td.col-task.prose", {}, swatch(task.colour), taskLink(task.id, nameOf(task))),
		html("td.col-state", {}, badge(shownState(task))),
		html("td.col-node.cut", { title: task.node }, telling(task.node || "", tasks.map((each) => each.node || ""))),
		html("td.col-date.fixed", { title: `added ${dated(task.added, now)} by ${task.owner}` }, task.started && dated(task.started, now)),
		html("td.col-time.fixed", {}, timeOf(task, now)),
		html("td.col-detail", {},
			html("div.prose", {}, html("code", {}, task.command.slice(0, COMMAND_CHARS_MAX), task.command.length > COMMAND_CHARS_MAX && "…")),
			html("div.soft.prose", {}, [use, reasonOf(task)].filter(Boolean).join("; "), retryNote(task))),
		html("td.col-action", {}, (task.state === "failed" || isUnfinished(task)) && taskAction(task)));
}

/** A table. `columns` are [class, heading]. */
export function table(columns, rows, style = "") {
	const heads = columns.map(([name, heading]) => html("th.col-" + name, {}, heading));
	return html("table", { style }, html("thead", {}, html("tr", {}, heads)), html("tbody", {}, rows));
}

/** A table of tasks. If all are of one job, it is enough to give their values. */
export function taskTable(tasks, now, memory = {}, isOneJob = false) {
	const nameOf = isOneJob ? (task) => task.value || task.id : titleOf;
	const columns = [["task", "Task"], ["state", "State"], ["node", "Node"], ["date", "Started"], ["time", "Time"], ["detail", "Command"], ["action", ""]];
	const longest = (textOf) => Math.max(0, ...tasks.map((task) => textOf(task).length));
	const widths = `--task: ${longest(nameOf) + 7}ch; --node: ${longest((task) => task.node || "") + 6}ch`;
	return table(columns, tasks.map((task) => taskRow(task, now, memory, tasks, nameOf)), widths);
}

/** One small square for each task of a job, [id, state], coloured like its bar. */
export function squares(tasks, colour) {
	return html("div.card", {}, html("div.squares.progress", { style: `--job: ${paint(colour)}` }, tasks.map(([id, state]) =>
		html("a." + state, { "data-key": id, title: `${id}: ${state}`, href: "#" + path("task", id) }))));
}
