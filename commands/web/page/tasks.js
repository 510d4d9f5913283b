// The searchable list of tasks, and the view of one task with its output and files.

import { fileAddress, path, request } from "./api.js";
import { html } from "./dom.js";
import { dated, duration, precise, size, spelt } from "./format.js";
import { output, readOutput, unread } from "./output.js";
import { badge, directory, jobLink, refresh, retryNote, shownState, squares, swatch, table, taskAction, titleOf } from "./parts.js";
import { searchedTasks } from "./search.js";

const IMAGE = /\.(png|jpe?g|gif|webp|bmp)$/i;

export async function tasks(now, state, text, first) {
	const [found, [input, filters, list]] = await searchedTasks(now, { job: "", state, text, first }, (...choice) => path("tasks", ...choice));
	return [html("div.stack", {}, input, filters, found.squares.length > 0 && squares(found.squares, found.colour), list)];
}

// What has been fetched of the task on display. A new run starts it afresh.
let fetched = { run: "" };

function results(id) {
	async function list() {
		const state = fetched;
		state.files = await request(path("files", id)).catch((error) => alert(error.message));
		refresh();
	}
	const rows = (fetched.files || []).map(([name, bytes]) => html("div.row", {},
		html("a.prose", { download: "", href: fileAddress("file", id, name) }, name), html("span.soft.fixed", {}, size(bytes))));
	const images = (fetched.files || []).filter(([name]) => IMAGE.test(name))
		.map(([name]) => html("img.preview", { src: fileAddress("image", id, name), alt: name, loading: "lazy" }));
	return html("section", { "data-key": "files" }, html("h2", {}, "Result files"),
		fetched.files ? html("div.card", {}, rows, images) : html("button", { onclick: list }, "Show"));
}

const PHASES = { granted: "starting", started: "running", returned: "requeued", undone: "results lost", deleted: "cancelled" };

function attempts({ runs, stalled }, now) {
	const rows = runs.map((run) => {
		const isStalled = stalled && run.phase === "started";
		const outcome = run.phase === "ended" ? `exit ${run.exit}` : isStalled ? shownState({ stalled }) : PHASES[run.phase] || run.phase;
		const soFar = run.phase === "started" && !stalled && duration(now - run.at);
		return html("tr", {},
			html("td.col-task.prose", {}, `${run.attempt}: on ${run.node || "?"}`),
			html("td.col-state.fixed", {}, outcome),
			html("td.col-time.fixed", {}, run.at && run.end ? precise(run.end - run.at) : soFar),
			html("td.col-detail.soft.prose", {}, run.why));
	});
	return html("section", { "data-key": "attempts" }, html("h2", {}, "Attempts"),
		table([["task", "Attempt"], ["state", "Outcome"], ["time", "Time"], ["detail", "Reason"]], rows));
}

function facts(found, memory, now) {
	const pairs = [
		["Id", found.id],
		["Job", found.name && [swatch(found.colour), jobLink(found.name)]],
		["Owner", found.owner],
		["Directory", found.directory && directory(found)],
		["Added", dated(found.added, now)],
		["Node", found.node],
		["Exit code", found.exit !== null && found.state !== "deleted" && String(found.exit)],
		["Results", found.brought === "home" ? "delivered" : !found.undelivered && found.brought],
		["Memory now", memory && size(memory)],
		["Peak memory", found.peak_memory && size(found.peak_memory)],
		["Processor time", found.cpu_seconds !== null && precise(found.cpu_seconds)],
	];
	return html("div.card.facts", {}, pairs.filter(([, value]) => value).map(([label, value]) =>
		html("div", { "data-key": label }, html("div.soft.fixed", {}, label), html("div.prose", {}, value))));
}

export async function task(now, id, shown) {
	const found = await request(path("task", id));
	const run = `${found.id} ${found.runs.length}`;
	if (fetched.run !== run) fetched = { run, out: unread(), err: unread(), files: null };
	if (found.runs.length && ["paused", null].includes(found.stalled)) await Promise.all(["out", "err"].map((which) => readOutput(fetched[which], found.id, which)));
	if (shown === "files" && found.left > 0 && !fetched.files) fetched.files = await request(path("files", found.id));
	const memory = found.state === "running" && !found.stalled ? (await request("memory"))[found.id] : 0;
	const isOwnText = (index) => index === 0 && found.state === "failed"; // the end of its stderr
	const why = found.told.slice(1).map((line, index) => isOwnText(index) ? line : spelt(line))
		.map((line) => html("div.prose", {}, line.trim().replace(/^(ok|not yet) +/, "$1: ")));
	return [
		html("div.row", {}, html("h1.prose", {}, titleOf(found)), badge(shownState(found)), html("span.grow"), taskAction(found)),
		html("pre", { "data-key": "command" }, found.command),
		html("div.stack", {}, retryNote(found), why.length > 0 && html("div.card.why", { "data-key": "why", style: `border-left-color: var(--${found.state})` }, why),
			facts(found, memory, now.at)),
		found.runs.length > 0 && attempts(found, now.at),
		output(fetched.out, found.id, "out", "Output"),
		output(fetched.err, found.id, "err", "Error output"),
		found.left > 0 && results(found.id),
	];
}
