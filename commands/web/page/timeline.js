// Every run as a bar on its node, coloured by job, with file transfers beneath.

import { path, request } from "./api.js";
import { html } from "./dom.js";
import { duration, size } from "./format.js";
import { choices, empty, jobLink, paint, telling } from "./parts.js";

const RANGES = [["0.1667", "10 minutes"], ["1", "1 hour"], ["6", "6 hours"], ["24", "1 day"]];
const LEGEND_JOBS = 24;
const SMALL_LEGEND_JOBS = 6;
const RUN_PX = 26;
const SMALL_RUN_PX = 12;
const SMALL_NODE_PX = 36; // for all runs of one node
const TICKS_S = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10800, 21600, 43200];
const TRANSFER_PX = 6;
const MARGIN_PX = 4;
const MARKS = [["run-failed", "failed"], ["run-cancelled", "cancelled"], ["run-lost", "node lost"], ["run-requeued", "requeued"], ["run-twice", "ran twice at once"]];

function readRuns(rows, now) {
	const runs = rows.map(([id, command, node, at, end, exit, attempt, phase, why, job]) =>
		({ id, command, node: node || "?", at, end: end || now, exit, attempt, phase, why, job }));
	const byTask = new Map();
	for (const run of runs) byTask.set(run.id, [...(byTask.get(run.id) || []), run]);
	for (const run of runs) {
		run.isTwice = byTask.get(run.id).some((other) => other !== run && other.at < run.end && run.at < other.end);
	}
	return runs;
}

/** Give each interval the first lane that is free, and return the number of lanes. */
function assignLanes(intervals) {
	const ends = [];
	for (const interval of intervals.sort((a, b) => a.at - b.at)) {
		const free = ends.findIndex((end) => end <= interval.at);
		interval.lane = free < 0 ? ends.length : free;
		ends[interval.lane] = interval.end;
	}
	return ends.length;
}

function markOf(run) {
	if (run.phase === "deleted") return "run-cancelled";
	if (run.isTwice) return "run-twice";
	if (run.phase === "lost" || run.phase === "undone") return "run-lost";
	if (run.phase === "returned") return "run-requeued";
	return run.exit ? "run-failed" : "";
}

function nodeLanes(name, runs, transfers, { position, colourOf, isSmall, ticks }, names) {
	const lanes = assignLanes(runs);
	const lanePx = isSmall ? Math.min(SMALL_RUN_PX, SMALL_NODE_PX / lanes) : RUN_PX;
	const runsPx = lanes * lanePx;
	const height = runsPx + assignLanes(transfers) * TRANSFER_PX + 2 * MARGIN_PX;
	const runBar = (run) => html("a.run." + markOf(run), {
		"data-key": `${run.id} ${run.at}`,
		href: "#" + path("task", run.id),
		title: `${run.job || run.id}, attempt ${run.attempt}, ${duration(run.end - run.at)}${run.why ? ": " + run.why : ""}\n${run.command}`,
		style: `${position(run)}; top: ${MARGIN_PX + run.lane * lanePx}px; height: ${0.9 * lanePx}px; background-color: ${colourOf(run.job)}`,
	});
	const transferBar = (transfer) => html("span.transfer", {
		title: `${size(transfer.bytes)} from ${transfer.source}`,
		style: `${position(transfer)}; top: ${MARGIN_PX + runsPx + transfer.lane * TRANSFER_PX}px`,
	});
	const lines = ticks.map(([left]) => html("i", { style: `left: ${left.toFixed(2)}%` }));
	return html("div.track", { "data-key": name }, html("div.soft.cut", { title: name }, telling(name, names)),
		html("div.lanes", { style: `height: ${height}px` }, lines, runs.map(runBar), transfers.map(transferBar)));
}

/** Name the jobs that ran last, and explain the marks. */
function legend(jobs, colourOf, most) {
	const entry = (swatch, label) => html("span.row", {}, swatch, html("span.cut", {}, label));
	return [
		html("div.row.wrap.soft.legend", {}, jobs.slice(0, most).map((job) =>
			entry(html("span.swatch", { style: `background: ${colourOf(job)}` }), job ? jobLink(job) : "no job")),
			jobs.length > most && html("span.fixed", {}, `and ${jobs.length - most} earlier`)),
		html("div.row.wrap.soft.legend", {}, entry(html("span.swatch.transfer", { style: "height: 5px" }), "receiving a file"),
			MARKS.map(([mark, label]) => entry(html("span.swatch.sample." + mark), label))),
	];
}

/** Return round times between two others, at most `most` of them. */
function ticksBetween(first, last, most) {
	const step = TICKS_S.find((seconds) => (last - first) / seconds <= most) || 86400;
	const offset = 60 * new Date(1000 * first).getTimezoneOffset();
	const ticks = [];
	for (let at = Math.ceil((first - offset) / step) * step + offset; at <= last; at += step) ticks.push(at);
	return ticks.map((at) => [at, new Date(1000 * at).toTimeString().slice(0, step < 60 ? 8 : 5)]);
}

/** Return a card with the runs since a time, or null if there were none. */
async function chart(since, isSmall) {
	const found = await request("timeline?since=" + since);
	const runs = readRuns(found.runs, found.at);
	if (!runs.length) return null;
	const transfers = (isSmall ? [] : found.transfers).map(([node, source, at, end, bytes]) => ({ node, source, at, end: end || found.at, bytes }));
	const all = [...runs, ...transfers];
	const first = Math.max(since, Math.min(...all.map((bar) => bar.at)));
	const last = Math.max(first + 1, ...all.map((bar) => bar.end));
	const percent = (at) => 99.5 * (Math.max(at, first) - first) / (last - first);
	const jobs = Array.from(new Set(runs.slice().sort((a, b) => b.end - a.end || a.job.localeCompare(b.job)).map((run) => run.job)));
	const ticks = ticksBetween(first, last, isSmall || innerWidth < 700 ? 3 : 10).map(([at, label]) => [percent(at), label]);
	const scale = {
		position: (bar) => `left: ${percent(bar.at).toFixed(2)}%; width: ${(percent(bar.end) - percent(bar.at)).toFixed(2)}%`,
		colourOf: (job) => paint(found.colours[job]),
		isSmall,
		ticks,
	};
	const on = (bars, name) => bars.filter((bar) => bar.node === name);
	const names = Array.from(new Set(all.map((bar) => bar.node))).sort();
	const labels = ticks.filter(([left]) => left < 92).map(([left, label]) => html("span.fixed", { style: `left: ${left.toFixed(2)}%` }, label));
	return html("div.card.tracks", {},
		names.map((name) => nodeLanes(name, on(runs, name), on(transfers, name), scale, names)),
		html("div.track", {}, html("span"), html("div.axis.soft", {}, labels)),
		legend(jobs, scale.colourOf, isSmall ? SMALL_LEGEND_JOBS : LEGEND_JOBS).slice(0, isSmall ? 1 : 2));
}

/** The chart of the last ten minutes, for the first view. */
export const activity = (now) => chart(now.at - 600, true);

export async function timeline(now, hours = "1") {
	const ranges = html("div.row.wrap", {}, choices(RANGES, hours, (value) => { location.hash = "timeline/" + value; }));
	return [html("div.stack", {}, ranges, await chart(now.at - hours * 3600, false) || empty("Nothing ran in this period."))];
}
