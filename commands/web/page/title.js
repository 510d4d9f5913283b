// The progress in the tab's title and icon, in every view and in a background tab.

import { request } from "./api.js";
import { count } from "./format.js";
import { STATES, shownState, tally } from "./parts.js";

const REFRESH_MS = 2500;
const REST_FACTOR = 10; // After a slow answer, rest so many times as long: it costs the node.
const ANSWER_MS_MAX = 30000;
let dueAt = 0;

/** Return the text, the finished share and whether something failed, from /api/overview. */
export function summary({ unfinished, finished: [last], jobless, last_task: task, unfinished_jobs: jobs, progress }) {
	const sum = (state) => jobless.reduce((total, group) => total + group[state], 0);
	if (jobs > 0 && (progress.running > 0 || sum("running") === 0)) {
		const all = STATES.reduce((total, state) => total + progress[state], 0);
		const percent = Math.floor(100 * (all - progress.running - progress.waiting) / all);
		const what = jobs === 1 ? unfinished[0].name : "of " + count(jobs, "job");
		const parts = [`${percent}% ${what}`, tally(progress, ["failed"]), !progress.running && "waiting"];
		return [parts.filter(Boolean).join(", "), percent / 100, progress.failed > 0];
	}
	if (jobless.length > 0) return [tally({ running: sum("running"), waiting: sum("waiting") + progress.waiting }), 0, false];
	if (task && !task.name && task.finished > (last ? last.finished : 0)) {
		if (task.state === "deleted") return [`Cancelled: ${task.id}`, 0, false];
		return task.state === "done" && !task.undelivered ? [`Done: ${task.id}`, 1, false] : [`1 ${shownState(task)}: ${task.id}`, 1, true];
	}
	if (!last) return ["", 0, false];
	if (last.deleted && !last.failed) return [`Cancelled: ${last.name}`, 0, false];
	return [`${tally(last, ["failed"]) || "Done"}: ${last.name}`, 1, last.failed > 0];
}

function show(text, share, isBad) {
	const title = text ? text + " · Leoronic" : "Leoronic";
	if (document.title === title) return;
	document.title = title;
	const ring = (state, part) => `<circle r="6" fill="none" stroke-width="4" pathLength="1" stroke-dasharray="${part} 1" ` +
		`transform="rotate(-90)" stroke="${getComputedStyle(document.body).getPropertyValue("--" + state)}"/>`;
	const rings = ring("deleted", 1) + ring(isBad ? "failed" : share < 1 ? "running" : "done", share);
	document.getElementById("icon").href = "data:image/svg+xml," +
		encodeURIComponent(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="-8 -8 16 16">${rings}</svg>`);
}

/** Ask for so many unfinished and finished jobs. Every answer also updates the title. */
export async function readOverview(unfinished, finished) {
	const began = performance.now();
	dueAt = began + ANSWER_MS_MAX;
	try {
		const found = await request("overview?" + new URLSearchParams({ unfinished, finished }));
		show(...summary(found));
		return found;
	} finally {
		dueAt = performance.now() + Math.max(REFRESH_MS, Math.min(REST_FACTOR * (performance.now() - began), ANSWER_MS_MAX));
	}
}

/** Update the title, unless a view has just done so. */
export function refreshTitle() {
	if (performance.now() >= dueAt) readOverview(1, 1).catch(() => show("No answer", 1, true));
}
