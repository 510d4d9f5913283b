// A job's entry in a list, and the view of one job.

import { fileAddress, path, request } from "./api.js";
import { html } from "./dom.js";
import { count, dated, duration, listed, spelt } from "./format.js";
import { action, causeOf, directory, failedOn, jobLink, progress, section, squares, swatch, tally, taskTable, titleOf } from "./parts.js";

function thumbnails(images) {
	return images.length > 0 && html("div.thumbs", {}, images.map(([id, name]) =>
		html("a", { "data-key": path(id, name), href: "#" + path("task", id, "files"), title: name },
			html("img", { src: fileAddress("image", id, name), alt: name, loading: "lazy" }))));
}

/** Whose a job or task is, and where and when it was added. */
export const origin = (work, now) => html("div.row.soft.origin", {},
	html("span.cut", { title: "Added by " + work.owner }, work.owner), directory(work),
	html("span.fixed", { title: "When it was added" }, dated(work.added, now)));

/** "2 failed on old1 and old2", or that results did not arrive. */
export function failuresOf(job) {
	const isDelivery = job.undelivered > 0 && job.failed_on.length === 0;
	return `${job.failed.toLocaleString("en")} ${isDelivery ? "not delivered" : failedOn(job)}`;
}

export const took = (work) => work.started && work.finished >= work.started ? duration(work.finished - work.started) : "";

function timing(job, now) {
	if (job.waiting + job.running === 0) return job.finished && `finished ${dated(job.finished, now)}${took(job) && " after " + took(job)}`;
	if (!job.running) return "";
	const soFar = job.started && `${duration(now - job.started)} so far`;
	if (!job.time_left) return soFar;
	return [soFar && html("span.extra", {}, soFar + ", "), `about ${duration(Math.max(job.time_left, 1))} left`];
}

function actions(job) {
	if (!job.is_newest) return []; // Its name would act on a newer job, perhaps someone else's.
	const unfinished = job.waiting + job.running;
	const question = `Delete the ${count(unfinished, "unfinished task")} of ${job.name}, added by ${listed(job.unfinished_owners)}` +
		`${job.directory ? " in " + job.directory : ""}?${job.running ? " Running tasks will be stopped." : ""}`;
	return [job.failed > 0 && action("Retry failed", ["retry", job.name]), unfinished > 0 && action("Delete", ["del_task", job.name], question)];
}

/** One job. page.css arranges the parts for the room that there is. */
export function jobEntry(job, images, now, names = []) {
	const [failure] = job.failures;
	const example = failure && `${titleOf(failure)}: ${causeOf(failure)}`;
	const state = [tally(job, ["done", "running", "waiting", "deleted"]), job.fetch_note || spelt(job.reason)].filter(Boolean).join(": ");
	return html("div.job", { "data-key": job.name },
		html("div.row.name", {}, html("b.cut", {}, swatch(job.colour), job.is_newest ? jobLink(job.name, names) : job.name + " (earlier)"),
			html("code.soft.cut.grow.extra", { title: job.template || job.command }, job.template || job.command)),
		origin(job, now),
		html("div.row.buttons", {}, actions(job)),
		job.waiting < job.tasks && progress(job),
		html("div.row.soft.status", {}, html("span.cut.prose.grow", { title: state }, state), html("span.fixed", {}, timing(job, now))),
		failure && html("div.soft.cut.prose.failure", { title: `${failuresOf(job)}\n${example}` }, html("span.bad", {}, failuresOf(job)), " · " + example),
		thumbnails(images));
}

/** The lines of `leoronic why` for a finished job. An indented one belongs to the one above. */
const report = (lines) => lines.length > 0 && html("div.card.report", { "data-key": "report" },
	lines.map((line) => html(line.startsWith(" ") ? "p.prose.detail" : "p.prose", {}, line.trim())));

export async function job(now, name) {
	const [found, images] = await Promise.all([request(path("job", name)), request(path("images", name) + "?most=24")]);
	const running = found.running ? (await request("tasks?" + new URLSearchParams({ state: "running", text: name }))).tasks : [];
	const memory = running.length ? await request("memory") : {};
	const more = found.failed - found.failures.length;
	return [
		html("div.stack", {}, html("div.card", {}, jobEntry(found, images, now.at)), report(found.report), squares(found.squares, found.colour)),
		found.failures.length > 0 && section("failures", "Failures", taskTable(found.failures, now.at)),
		running.length > 0 && section("running", "Running", taskTable(running, now.at, memory)),
		html("p.soft", {}, more > 0 && `${more} more failed. `, html("a", { href: "#" + path("tasks", "", name) }, "List all of its tasks")),
	];
}
