// A table of tasks with a search, a filter by state, and pages. The address holds all three.

import { request } from "./api.js";
import { html } from "./dom.js";
import { STATES, choices, empty, taskTable } from "./parts.js";

const PAGE_TASKS = 100;
const TYPING_MS = 300; // after the last key
let typing = 0;

function pages(found, first, go) {
	const number = (value) => value.toLocaleString("en");
	const last = first + found.tasks.length;
	if (first === 0 && last >= found.count) return html("span.soft", {}, `${number(found.count)} found`);
	return html("span.row", {},
		html("span.soft.fixed", {}, `${number(found.count)} found; ${number(Math.min(first + 1, last))} to ${number(last)}`),
		html("button", { disabled: first === 0, onclick: () => go(Math.max(first - PAGE_TASKS, 0)) }, "Previous"),
		html("button", { disabled: last >= found.count, onclick: () => go(last) }, "Next"));
}

/**
 * Return the server's answer and the elements for it. `job` is a name, or "" for all tasks.
 * `addressOf(state, text, first)` gives the view's address for another choice.
 */
export async function searchedTasks(now, { job, state = "", text = "", first = "0" }, addressOf) {
	const found = await request("tasks?" + new URLSearchParams({ job, state, text, first, most: PAGE_TASKS }));
	const memory = found.tasks.some((one) => one.state === "running") ? await request("memory") : {};
	const go = (...choice) => location.replace("#" + addressOf(...choice).replace(/\/+$/, ""));
	function type({ target }) {
		clearTimeout(typing);
		typing = setTimeout(() => target.isConnected && go(state, target.value, ""), TYPING_MS);
	}
	const filters = ["", ...STATES].map((name) => [name, name || "all"]);
	const hint = job ? "A value, an id, or part of a command" : "A job, a value, an id, or part of a command";
	return [found, [
		html("input", { type: "search", id: "search", value: text, placeholder: hint, oninput: type, onchange: type }),
		html("div.row.wrap", { "data-key": "filters" }, choices(filters, state, (chosen) => go(chosen, text, "")),
			pages(found, Number(first), (start) => go(state, text, start || ""))),
		found.tasks.length ? taskTable(found.tasks, now.at, memory, Boolean(job)) : empty("No task matches."),
	]];
}
