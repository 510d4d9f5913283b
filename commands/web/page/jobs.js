// A job's entry in a list, and the view of one job.

import { address, fileAddress, path, request } from "./api.js";
import { html } from "./dom.js";
import { count, dated, duration, listed, spelt } from "./format.js";
import { action, causeOf, directory, failedOn, jobLink, progress, section, squares, swatch, tally, taskTable, titleOf } from "./parts.js";
import { searchedTasks } from "./search.js";

const PAGE_IMAGES = 120; // Each request for more adds so many.
const REPORTED_TASKS = 2000; // The view of a larger job does not wait for its report.

let lateReport = { job: "", lines: [], isAsked: false };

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

function timing(job, now) {
	if (job.waiting + job.running === 0) return `${job.deleted ? "cancelled" : "finished"} ${dated(job.finished, now)} after ${job.duration_text}`;
	if (!job.running) return "";
	const soFar = `${job.duration_text} so far`;
	if (!job.time_left || job.paused + job.silent === job.running) return soFar;
	return [html("span.extra", {}, soFar + ", "), `about ${duration(Math.max(job.time_left, 1))} left`];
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
	const counts = { ...job, running: job.running - job.paused - job.silent, "without contact": job.silent };
	const state = [tally(counts, ["done", "running", "paused", "without contact", "waiting", "deleted"]), job.fetch_note || spelt(job.reason)].filter(Boolean).join(": ");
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

/** Return the latest report that has come for a large job, and ask for it again. */
function lateReportOf({ name, added }) {
	const job = path(name, added);
	if (lateReport.job !== job) lateReport = { job, lines: [], isAsked: false };
	const late = lateReport;
	if (!late.isAsked) {
		late.isAsked = true;
		request(path("job", name)).then((found) => found.report, () => late.lines)
			.then((lines) => Object.assign(late, { lines, isAsked: false }));
	}
	return late.lines;
}

export async function job(now, name, state, text, first, mostImages = PAGE_IMAGES) {
	const most = Number(mostImages);
	const addressOf = (...choice) => path("job", name, ...choice, most > PAGE_IMAGES ? most : "");
	const [found, images, [, table]] = await Promise.all([
		request(path("job", name) + "?reported=" + REPORTED_TASKS),
		request(path("images", name) + "?most=" + (most + 1)),
		searchedTasks(now, { job: name, state, text, first }, addressOf)]);
	const moreImages = "#" + path("job", name, state || "", text || "", first || "", most + PAGE_IMAGES);
	const hidden = found.failed - found.failures.length;
	return [
		html("div.stack", {},
			html("div.card", {}, jobEntry(found, images.slice(0, most), now.at), images.length > most && html("a", { href: moreImages }, "Show more images")),
			report(found.report || lateReportOf(found)), squares(found.squares, found.colour)),
		found.failures.length > 0 && section("failures", "Failures", taskTable(found.failures, now.at, {}, true),
			hidden > 0 && html("p.soft", {}, `${hidden} more failed. The table below has all.`)),
		section("tasks", "Tasks", html("div.stack", {},
			html("a", { href: address("table", name + ".csv") }, "Download the whole table, with each task's output (CSV)"), table)),
	];
}
