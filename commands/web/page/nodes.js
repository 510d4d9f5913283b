// A card for each node, with its live load. Nodes report counters, and the rates are
// the differences between two reports.

import { request } from "./api.js";
import { html } from "./dom.js";
import { count, duration, size, spelt } from "./format.js";
import { action, badge, paint, swatch, taskLink, telling } from "./parts.js";

const RUNS_SHOWN = 6;
const ROOMY_NODES_MAX = 6; // With more, each has one line in the first view.
const CELLS_MAX = 16; // With more cores, the gaps between them would fill the bar.
const SAMPLE_S_MIN = 0.5; // A shorter interval gives a noisy rate.
const samples = new Map(); // node id -> { usage, rates }

function ratesOf(id, usage) {
	const last = samples.get(id);
	const seconds = last ? usage.at - last.usage.at : 0;
	if (last && seconds >= 0 && seconds < SAMPLE_S_MIN) return last.rates;
	const growth = (name) => Math.max(usage[name] - last.usage[name], 0);
	const rates = seconds > 0 && {
		processor: growth("cpu_busy") / (growth("cpu_all") || 1),
		received: growth("received") / seconds,
		sent: growth("sent") / seconds,
	};
	samples.set(id, { usage, rates });
	return rates;
}

const bar = (share) => html("div.bar", {}, html("div.used", { style: `width: ${Math.round(100 * Math.min(share, 1))}%` }));

function meter(label, share, text) {
	return html("div.meter", {},
		html("span.soft", {}, label),
		bar(share),
		html("span.fixed", {}, text));
}

function meters(node, usage) {
	const rates = ratesOf(node.id, usage);
	const used = (label, all, free) => meter(label, 1 - free / (all || 1), `${size(all - free)} of ${size(all)}`);
	const speed = (bytes) => (bytes < 1024 ? "0K" : size(bytes)) + "/s";
	return [
		meter("Processor", rates ? rates.processor : 0, rates ? Math.round(100 * rates.processor) + "%" : "…"),
		used("Memory", usage.memory, usage.memory_free),
		used("Disk", usage.disk, usage.disk_free),
		html("div.meter", {}, html("span.soft", {}, "Network"),
			html("span.fixed.span", {}, rates ? `${speed(rates.received)} in, ${speed(rates.sent)} out` : "…")),
	];
}

const isSilent = (node) => node.state === "lost" || node.state === "suspect";

function actions(node) {
	if (isSilent(node)) return [];
	return [
		node.paused ? action("Resume", ["resume", "--node", node.name]) : action("Pause", ["pause", "--node", node.name]),
		node.draining ? action("Undrain", ["undrain", node.name]) : action("Drain", ["drain", node.name]),
	];
}

const pauseNote = (node) => html("div.soft.warning.prose", {}, node.paused && "Paused: " + spelt(node.paused));

const idleNote = (node) => node.idle && html("div.soft.cut.idle", { title: spelt(node.idle) }, spelt(node.idle));
const nameOf = (node, nodes) => telling(node.name, nodes.map((each) => each.name));

function coresText(node) {
	const all = count(node.cores, "core");
	return node.state === "lost" ? `${all} offline` : `${node.cores - node.cores_free} of ${all} busy`;
}

/** A node's busy cores, or how much it has fetched while it fetches. */
function activityText(node) {
	if (node.state === "suspect") return "does not answer";
	if (node.fetched === null) return coresText(node);
	return node.fetched ? `fetching, ${size(node.fetched)} so far` : "fetching";
}

/** A cell for each core, in the colour of the job that uses it. */
function coreCells(node) {
	const busy = node.runs.flatMap(([, , , cores], index) => Array(cores).fill(node.run_jobs[index])).sort();
	// A task that runs alone holds more cores than it asked for.
	while (busy.length > 0 && busy.length < node.cores - node.cores_free) busy.push(busy[0]);
	const cell = (job) => html("span", job ? { title: job[0] || "no job", style: `background-color: ${paint(job[1])}` } : {});
	return html("div.cores" + (node.cores > CELLS_MAX ? ".many" : ""), {}, Array.from({ length: node.cores }, (_, index) => cell(busy[index])));
}

function nodeCard(node, usage, memory, now, nodes) {
	const commands = nodes.flatMap((each) => each.runs.slice(0, RUNS_SHOWN).map(([, command]) => command));
	const role = node.clairvoyant ? `ghost of ${node.clairvoyant}` : node.role;
	const runs = node.runs.slice(0, RUNS_SHOWN).map(([id, command, began], index) =>
		html("div.row.soft", { "data-key": id },
			html("span.cut.grow", { title: command }, swatch(node.run_jobs[index][1]), taskLink(id, telling(command, commands))),
			html("span.fixed", { title: "The memory that it uses now" }, memory[id] ? size(memory[id]) : ""),
			html("span.fixed.elapsed", {}, isSilent(node) ? "no contact" : node.paused ? "frozen" : began ? duration(now - began) : "")));
	return html("div.card.node" + (usage ? "" : ".away"), { "data-key": node.id },
		html("div.row", {}, html("b.cut.grow", { title: node.name }, nameOf(node, nodes)), badge(node.state)),
		html("div.soft.prose", {}, `${node.address}, ${role}`),
		html("div.row", {}, coreCells(node), html("span.soft.fixed", {}, activityText(node))),
		html("div", {}, usage && meters(node, usage)),
		pauseNote(node),
		idleNote(node),
		html("div", {}, runs),
		html("div", {}, node.copies.slice(0, RUNS_SHOWN).map((id) =>
			html("div.soft", { "data-key": id }, "a second copy of ", taskLink(id, id)))),
		html("div.soft", {}, node.runs.length > RUNS_SHOWN && `and ${node.runs.length - RUNS_SHOWN} more`),
		html("div.row.actions", {}, actions(node)));
}

function nodeRow(node, usage, nodes) {
	const rates = usage && ratesOf(node.id, usage);
	const load = usage && `processor ${rates ? Math.round(100 * rates.processor) + "%" : "…"}, ${size(usage.memory_free)} of memory free`;
	const note = spelt(node.paused || node.idle || "") || load;
	return html("div.machine" + (usage ? "" : ".away"), { "data-key": node.id },
		html("div.row", {}, html("b.cut", { title: node.name }, nameOf(node, nodes)),
			node.state !== "ready" && badge(node.state),
			node.idle && nodes.length > ROOMY_NODES_MAX ? idleNote(node) : [coreCells(node), html("span.soft.fixed", {}, activityText(node))]),
		html("div.row.extra", {}, html("span.soft.cut.grow", { title: note }, note), actions(node).slice(0, 1)));
}

/** A short row for every node, under a heading, for the first view. */
export async function nodeList(now) {
	const usage = await request("usage");
	const sum = (field) => now.nodes.filter((node) => node.state !== "lost").reduce((total, node) => total + node[field], 0);
	return html("section", { id: "machines", "data-key": "machines" },
		html("div.row.heading", {}, html("h1.grow", {}, count(now.nodes.length, "node")),
			html("span.soft.fixed", {}, coresText({ cores: sum("cores"), cores_free: sum("cores_free") }))),
		html("div.card.list" + (now.nodes.length > ROOMY_NODES_MAX ? ".dense" : ""), {}, now.nodes.map((node) => nodeRow(node, usage[node.id], now.nodes))));
}

export async function nodes(now) {
	const [usage, memory] = await Promise.all([request("usage"), request("memory")]);
	const cards = now.nodes.map((node) => nodeCard(node, usage[node.id], memory, now.at, now.nodes));
	return [html("div.stack", {}, html("h1", {}, count(now.nodes.length, "node")), html("div.cards", {}, cards))];
}
