// The searchable list of tasks, and the view of one task with its output and files.

import { fileAddress, path, request } from "./api.js";
import { html } from "./dom.js";
import { dated, duration, size, spelt } from "./format.js";
import { STATES, badge, choices, directory, empty, jobLink, refresh, shownState, squares, swatch, table, taskAction, taskTable, titleOf } from "./parts.js";

const LISTED_MAX = 200; // The server sends no more in one answer.
const OUTPUT_CHARS_MAX = 2e6;
const IMAGES_SHOWN = 4;
const IMAGE = /\.(png|jpe?g|gif|webp|bmp)$/i;

export async function tasks(now, state = "", text = "", most = "50") {
	const found = await request("tasks?" + new URLSearchParams({ state, text, most }));
	const memory = found.tasks.some((one) => one.state === "running") ? await request("memory") : {};
	const go = (...words) => { location.hash = path("tasks", ...words).replace(/\/+$/, ""); };
	const filters = ["", ...STATES].map((name) => [name, name || "all"]);
	return [html("div.stack", {},
		html("input", { type: "search", id: "search", value: text, placeholder: "An id, a job, or part of a command", onchange: (event) => go(state, event.target.value) }),
		html("div.row.wrap", {}, choices(filters, state, (chosen) => go(chosen, text)), html("span.soft", {}, `${found.count} found`)),
		found.squares.length > 0 && squares(found.squares, found.colour),
		found.tasks.length ? taskTable(found.tasks, now.at, memory) : empty("No task matches."),
		found.count > found.tasks.length && most < LISTED_MAX && html("button", { onclick: () => go(state, text, LISTED_MAX) }, "Show more"))];
}

// What has been fetched of the task on display. A new run starts it afresh.
let fetched = { run: "" };

async function readOutput(id, which) {
	const stream = fetched[which];
	if (stream.isComplete || stream.isBusy || stream.chars >= OUTPUT_CHARS_MAX) return;
	stream.isBusy = true;
	try {
		const piece = await request(`${path("output", id)}?which=${which}&at=${stream.at}`);
		Object.assign(stream, { at: piece.at, isComplete: !piece.more, chars: stream.chars + piece.text.length, problem: "" });
		if (piece.text) stream.pieces.push(piece.text);
	} catch (error) {
		stream.problem = error.message;
	}
	stream.isBusy = false;
}

function output(id, which, heading) {
	const stream = fetched[which];
	const cut = stream.chars >= OUTPUT_CHARS_MAX && `For the rest, run: leoronic get_output ${id}`;
	return (stream.chars > 0 || stream.problem) && html("section", { "data-key": which },
		html("h2", {}, heading), stream.chars > 0 && html("pre", { id: which }, stream.pieces), html("div.soft.prose", {}, stream.problem || cut));
}

function results(id) {
	async function list() {
		const state = fetched;
		state.files = await request(path("files", id)).catch((error) => alert(error.message));
		refresh();
	}
	const rows = (fetched.files || []).map(([name, bytes]) => html("div.row", {},
		html("a.cut", { download: "", href: fileAddress("file", id, name) }, name), html("span.soft.fixed", {}, size(bytes))));
	const images = (fetched.files || []).filter(([name]) => IMAGE.test(name)).slice(0, IMAGES_SHOWN)
		.map(([name]) => html("img.preview", { src: fileAddress("image", id, name), alt: name }));
	return html("section", { "data-key": "files" }, html("h2", {}, "Result files"),
		fetched.files ? html("div.card", {}, rows, images) : html("button", { onclick: list }, "Show"));
}

const PHASES = { granted: "starting", started: "running", returned: "requeued", void: "results lost" };

function attempts(runs, now) {
	const rows = runs.map((run) => {
		const outcome = run.phase === "ended" ? `exit ${run.exit}` : PHASES[run.phase] || run.phase;
		const end = run.end || (run.phase === "started" && now);
		return html("tr", {},
			html("td.col-task.cut", {}, `${run.attempt}: on ${run.node || "?"}`),
			html("td.col-state.fixed", {}, outcome),
			html("td.col-time.fixed", {}, run.at && end ? duration(end - run.at) : ""),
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
		["Exit code", found.exit !== null && String(found.exit)],
		["Results", found.brought === "home" ? "delivered" : !found.undelivered && found.brought],
		["Memory now", memory && size(memory)],
		["Peak memory", found.peak_memory && size(found.peak_memory)],
		["Processor time", found.cpu_seconds !== null && (found.cpu_seconds < 10 ? found.cpu_seconds.toFixed(2) + "s" : duration(found.cpu_seconds))],
	];
	return html("div.card.facts", {}, pairs.filter(([, value]) => value).map(([label, value]) =>
		html("div", { "data-key": label }, html("div.soft.fixed", {}, label), html("div.cut", {}, value))));
}

export async function task(now, id, shown) {
	const found = await request(path("task", id));
	const run = `${found.id} ${found.runs.length}`;
	if (fetched.run !== run) {
		const unread = () => ({ pieces: [], at: 0, chars: 0 });
		fetched = { run, out: unread(), err: unread(), files: null };
	}
	if (found.runs.length) await Promise.all([readOutput(found.id, "out"), readOutput(found.id, "err")]);
	if (shown === "files" && found.left > 0 && !fetched.files) fetched.files = await request(path("files", found.id));
	const memory = found.state === "running" ? (await request("memory"))[found.id] : 0;
	const isOwnText = (index) => index === 0 && found.state === "failed"; // the end of its stderr
	const why = found.told.slice(1).map((line, index) => isOwnText(index) ? line : spelt(line))
		.map((line) => html("div.prose", {}, line.trim().replace(/^(ok|not yet) +/, "$1: ")));
	return [
		html("div.row", {}, html("h1.cut", {}, titleOf(found)), badge(shownState(found)), html("span.grow"), taskAction(found)),
		html("pre", { "data-key": "command" }, found.command),
		html("div.stack", {}, why.length > 0 && html("div.card.why", { "data-key": "why", style: `border-left-color: var(--${found.state})` }, why),
			facts(found, memory, now.at)),
		found.runs.length > 0 && attempts(found.runs, now.at),
		output(found.id, "out", "Output"),
		output(found.id, "err", "Error output"),
		found.left > 0 && results(found.id),
	];
}
