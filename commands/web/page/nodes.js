// A card for each node, with its live load. Nodes report counters, and the rates are
// the differences between two reports.

import { request } from "./api.js";
import { html } from "./dom.js";
import { count, duration, size } from "./format.js";
import { action, badge, taskLink } from "./parts.js";

const RUNS_SHOWN = 6;
const ROWS_SHOWN = 8;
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

const bar = (share) => html("div.bar", {}, html("div.running", { style: `width: ${Math.round(100 * Math.min(share, 1))}%` }));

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

function actions(node) {
	if (node.state === "lost" || node.state === "suspect") return [];
	return [
		node.paused ? action("Resume", ["resume", "--node", node.name]) : action("Pause", ["pause", "--node", node.name]),
		node.draining ? action("Undrain", ["undrain", node.name]) : action("Drain", ["drain", node.name]),
	];
}

const pauseNote = (node) => html("div.soft.warning.prose", {}, node.paused && "Paused: " + node.paused);

function nodeCard(node, usage, memory, now) {
	const role = node.clairvoyant ? `ghost of ${node.clairvoyant}` : node.role;
	const busy = `${node.cores - node.cores_free} of ${count(node.cores, "core")}`;
	const runs = node.runs.slice(0, RUNS_SHOWN).map(([id, command, began]) =>
		html("div.row.soft", { "data-key": id },
			html("span.cut.grow", { title: command }, taskLink(id, command)),
			html("span.fixed", { title: "The memory that it uses now" }, memory[id] ? size(memory[id]) : ""),
			html("span.fixed.elapsed", {}, node.paused ? "frozen" : began ? duration(now - began) : "")));
	return html("div.card.node" + (usage ? "" : ".away"), { "data-key": node.id },
		html("div.row", {}, html("b.cut.grow", { title: node.name }, node.name), badge(node.state)),
		html("div.soft.prose", { title: "Address, role, and cores in use" }, `${node.address}, ${role}, ${busy}`),
		html("div", {}, usage && meters(node, usage)),
		pauseNote(node),
		html("div", {}, runs),
		html("div.soft", {}, node.runs.length > RUNS_SHOWN && `and ${node.runs.length - RUNS_SHOWN} more`),
		html("div.row.actions", {}, actions(node)));
}

function nodeRow(node, usage) {
	const rates = usage && ratesOf(node.id, usage);
	const gauge = (label, share) => html("div.gauge", {}, html("span.soft.fixed", {}, label), bar(share));
	return html("div" + (usage ? "" : ".away"), { "data-key": node.id },
		html("div.row", {}, html("b.cut", { title: node.name }, node.name), badge(node.state),
			html("span.soft.cut.grow", {}, `${node.cores - node.cores_free} of ${count(node.cores, "core")}`), actions(node).slice(0, 1)),
		usage && html("div.row", {}, gauge("Processor", rates ? rates.processor : 0), gauge("Memory", 1 - usage.memory_free / usage.memory)),
		pauseNote(node));
}

/** A short row for each of the first nodes, for the first view. */
export async function nodeList(now) {
	const usage = await request("usage");
	const more = now.nodes.length - ROWS_SHOWN;
	return html("div.card.list", {}, now.nodes.slice(0, ROWS_SHOWN).map((node) => nodeRow(node, usage[node.id])),
		more > 0 && html("div", {}, html("a", { href: "#nodes" }, `and ${more} more`)));
}

export async function nodes(now) {
	const [usage, memory] = await Promise.all([request("usage"), request("memory")]);
	const cards = now.nodes.map((node) => nodeCard(node, usage[node.id], memory, now.at));
	return [html("div.stack", {}, html("h1", {}, count(now.nodes.length, "node")), html("div.cards", {}, cards))];
}
