// The first view, with a card for each job, and the view of one job.

import { fileAddress, path, request } from "./api.js";
import { html } from "./dom.js";
import { count, duration } from "./format.js";
import { nodeList } from "./nodes.js";
import { action, empty, jobLink, progress, squares, tally, taskTable, titleOf } from "./parts.js";
import { activity } from "./timeline.js";

const JOBS_SHOWN = 30;
const JOBS_WITH_IMAGES = 5; // Each thumbnail is a result file that the node has to fetch.
const FAILURES_SHOWN = 3;
const ACTIVITY_TASKS_MAX = 5000; // With more, the node would spend its time on the chart.

const section = (key, heading, ...content) => html("section", { "data-key": key }, html("h2", {}, heading), ...content);

function thumbnails(images) {
	return images.length > 0 && html("div.thumbs", {}, images.map(([id, name]) =>
		html("a", { "data-key": path(id, name), href: "#" + path("task", id, "files"), title: name },
			html("img", { src: fileAddress("image", id, name), alt: name, loading: "lazy" }))));
}

function jobCard(job, images) {
	const unfinished = job.waiting + job.running;
	const question = `Delete the ${count(unfinished, "unfinished task")} of ${job.name}? Running ones will be stopped.`;
	const failure = job.failures[0];
	return html("div.card.job", { "data-key": job.name },
		html("div.row", {},
			html("b.cut", {}, jobLink(job.name)),
			html("code.soft.cut.grow", { title: job.command }, job.command),
			job.failed > 0 && action("Retry all", ["retry", job.name]),
			unfinished > 0 && action("Delete", ["del_task", job.name], question)),
		job.waiting < job.tasks && progress(job),
		html("div.row.wrap.soft", {},
			tally(job), html("span.grow"),
			job.reason && html("span.prose", {}, job.reason),
			job.running > 0 && job.time_left !== null && html("span.fixed", {}, `about ${duration(job.time_left)} left`)),
		failure && html("div.soft.bad.cut", { title: failure.reason }, `${titleOf(failure)}: ${failure.reason}`),
		thumbnails(images));
}

export async function overview(now) {
	const jobs = await request("jobs?most=" + JOBS_SHOWN);
	const images = await Promise.all(jobs.map((job, index) =>
		index < JOBS_WITH_IMAGES && job.done ? request(path("images", job.name) + "?most=8") : []));
	const hint = ["No jobs yet. Start one with ", html("code", {}, "leoronic map"), ", or under ", html("a", { href: "#add" }, "Add"), "."];
	const total = Object.values(now.counts).reduce((sum, number) => sum + number);
	const [nodes, chart] = await Promise.all([nodeList(now), total <= ACTIVITY_TASKS_MAX && activity(now)]);
	return [html("div.columns", {},
		html("div", {},
			html("div.row.wrap.heading", {}, html("h1.grow", {}, "Jobs"), html("span.row.wrap.soft", { title: "All tasks" }, tally(now.counts))),
			html("div.stack", {}, jobs.length ? jobs.map((job, index) => jobCard(job, images[index])) : empty(...hint)),
			now.failed.length > 0 && section("failed", "Recent failures", taskTable(now.failed.slice(0, FAILURES_SHOWN), now.at))),
		html("div", {},
			html("div.row.heading", {}, html("h1", {}, count(now.nodes.length, "node"))), nodes,
			chart && section("activity", "The last ten minutes", chart)))];
}

export async function job(now, name) {
	const [found, images] = await Promise.all([request(path("job", name)), request(path("images", name) + "?most=24")]);
	const running = found.running ? (await request("tasks?" + new URLSearchParams({ state: "running", text: name }))).tasks : [];
	const memory = running.length ? await request("memory") : {};
	const more = found.failed - found.failures.length;
	return [
		html("div.stack", {}, jobCard(found, images), squares(found.squares)),
		found.failures.length > 0 && section("failures", "Failures", taskTable(found.failures, now.at)),
		running.length > 0 && section("running", "Running", taskTable(running, now.at, memory)),
		html("p.soft", {}, more > 0 && `${more} more failed. `, html("a", { href: "#" + path("tasks", "", name) }, "List all of its tasks")),
	];
}
