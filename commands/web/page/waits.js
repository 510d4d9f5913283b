// Why tasks are waiting: those that can never start, and the graph of dependencies.

import { request } from "./api.js";
import { html, svg } from "./dom.js";
import { empty, paint, taskTable } from "./parts.js";

const BOX = { width: 144, height: 58, chars: 19 };
const STEP = { x: 172, y: 70 };

/** Return each box's column: one more than that of the last box it waits for. */
function columnsOf(ids, arrows) {
	const columns = new Map();
	function columnOf(id) {
		if (!columns.has(id)) {
			columns.set(id, 0); // Ends the recursion if tasks wait for each other.
			const earlier = arrows.filter(([waiting]) => waiting === id).map(([, awaited]) => 1 + columnOf(awaited));
			columns.set(id, Math.max(0, ...earlier));
		}
		return columns.get(id);
	}
	ids.forEach(columnOf);
	return columns;
}

function graph({ steps, links: arrows, colours }) {
	const ids = Object.keys(steps);
	const columns = columnsOf(ids, arrows);
	const filled = [];
	const corners = new Map(ids.map((id) => {
		const column = columns.get(id);
		filled[column] = (filled[column] || 0) + 1;
		return [id, [2 + column * STEP.x, 2 + (filled[column] - 1) * STEP.y]];
	}));
	const shorten = (text) => text.length > BOX.chars ? text.slice(0, BOX.chars - 1) + "…" : text;
	const lines = arrows.map(([waiting, awaited]) => {
		const [x1, y1] = corners.get(awaited), [x2, y2] = corners.get(waiting);
		const start = x1 + BOX.width, middle = BOX.height / 2;
		return svg("path", { d: `M${start} ${y1 + middle} C${start + 20} ${y1 + middle} ${x2 - 20} ${y2 + middle} ${x2} ${y2 + middle}` });
	});
	const boxes = ids.map((id) => {
		const [x, y] = corners.get(id), [title, state, text] = steps[id];
		return svg("a", { "data-key": id, href: "#" + id },
			svg("title", {}, `${title}: ${state}`),
			svg("rect", { x, y, width: BOX.width, height: BOX.height, rx: 6, style: `stroke: ${paint(colours[id])}` }),
			svg("text", { x: x + 8, y: y + 17, "font-weight": "bold" }, shorten(title)),
			svg("text", { x: x + 8, y: y + 33 }, shorten(text)),
			svg("text", { x: x + 8, y: y + 49, class: state === "failed" ? "bad" : "soft" }, state));
	});
	const size = { width: (filled.length - 1) * STEP.x + BOX.width + 4, height: Math.max(...filled.filter(Boolean)) * STEP.y - 8 };
	return html("div.card.graph", {}, svg("svg", size, lines, boxes));
}

export async function waits(now) {
	const found = await request("waits");
	const section = (heading, ...content) => html("section", { "data-key": heading }, html("h2", {}, heading), ...content);
	const parts = [
		found.never.length > 0 && section("Cannot start as things are", taskTable(found.never, now.at)),
		found.links.length > 0 && section("Waiting for other tasks", graph(found), html("p.soft", {}, "Each job or task starts after those linked to its left.")),
		found.next.length > 0 && section("Waiting for a node", taskTable(found.next, now.at)),
	];
	return parts.some(Boolean) ? parts : [empty("No task is waiting.")];
}
