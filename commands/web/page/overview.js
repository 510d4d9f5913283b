// The first view: what runs now and all machines. Finished jobs have one line each, and
// all but the last few are in a view of their own.

import { path, request } from "./api.js";
import { html } from "./dom.js";
import { count, dated, duration, precise } from "./format.js";
import { failuresOf, jobEntry, origin } from "./jobs.js";
import { nodeList } from "./nodes.js";
import { directory, empty, jobLink, reasonOf, shownState, swatch, tally, taskAction, taskLink } from "./parts.js";
import { activity } from "./timeline.js";
import { readOverview } from "./title.js";

const UNFINISHED_SHOWN = 10;
const ROOMY_ENTRIES_MAX = 4; // With more, each has two lines and no images.
const FINISHED_SHOWN = 3;
const FINISHED_SHOWN_IDLE = 10;
const PAGE_JOBS = 100; // Each request for more adds so many.
const JOBS_WITH_IMAGES = 2; // More rows of thumbnails would not fit the screen.
const ACTIVITY_TASKS_MAX = 5000; // With more, the node would spend its time on the chart.

const panel = (id, heading, note, content) => html("section", { id, "data-key": id },
	html("div.row.heading", {}, html("h1.grow", {}, heading), html("span.soft.cut", {}, note)), content);
const namesOf = (found) => [...found.unfinished, ...found.finished].map((job) => job.name);
const moreLink = (route, text) => html("div.soft.more", { "data-key": "/more" }, html("a", { href: "#" + route }, text));

/** One owner's unfinished tasks that belong to no job. */
function joblessEntry(group, now) {
	const { task, running, waiting } = group;
	const others = running + waiting - 1;
	const state = [running && !others ? `${shownState(task)} on ${task.node}` : tally(group), reasonOf(task)].filter(Boolean).join(": ");
	return html("div.job", { "data-key": "/" + task.owner },
		html("div.row.name", {}, html("span.cut", {}, swatch(null), html("code", {}, taskLink(task.id, task.command)))),
		origin(task, now),
		html("div.row.buttons", {}, others ? html("a.soft.fixed", { href: "#tasks/" + task.state }, "and " + count(others, "more task")) : taskAction(task)),
		html("div.row.soft.status", {}, html("span.cut.grow", { title: state }, state),
			html("span.fixed", {}, task.started && !task.stalled && `${duration(now - task.started)} so far`)));
}

async function unfinishedPanel(found, now) {
	const { unfinished: jobs, jobless } = found;
	const isDense = jobs.length + jobless.length > ROOMY_ENTRIES_MAX;
	const images = await Promise.all(jobs.map((job) =>
		!isDense && job.done && job.is_newest ? request(path("images", job.name) + "?most=12") : []));
	const shownImages = images.filter((list) => list.length > 0).slice(0, JOBS_WITH_IMAGES);
	const entries = [
		...jobs.map((job, index) => [job, jobEntry(job, shownImages.includes(images[index]) ? images[index] : [], now.at, namesOf(found))]),
		...jobless.map((group) => [group, joblessEntry(group, now.at)]),
	].sort(([a], [b]) => !a.running - !b.running).map(([, entry]) => entry);
	const more = found.unfinished_jobs - jobs.length;
	const hint = html("p", {}, "Drop files under ", html("a", { href: "#add" }, "Add"), ", or type a command:", html("code", {}, "leoronic map 'gzip -k {}' -- *.log"));
	return panel("unfinished", "Now", entries.length > 0 && "Tasks: " + tally(now.counts, ["running", "waiting"]), entries.length > 0
		? html("div.card.list" + (isDense ? ".dense" : ""), {}, entries, more > 0 && moreLink("jobs/" + (jobs.length + PAGE_JOBS), "and " + count(more, "more job")))
		: empty(html("b", {}, "Nothing is running."), !found.finished_jobs && hint));
}

const endOf = (work) => work.finished || work.added;

/** One line for a finished job, or for a failed task that has no job. */
function pastRow(work, now, names) {
	const problem = work.id ? reasonOf(work) : work.failed > 0 && failuresOf(work);
	const rest = tally(work, ["done", "deleted"]);
	return html("div.past", { "data-key": work.id || work.name },
		html("span.cut", {}, swatch(work.colour), work.id ? taskLink(work.id) : jobLink(work.name, names)),
		html("span.soft.cut", { title: [problem, rest, work.template || work.command].filter(Boolean).join("\n") }, html("span.bad", {}, problem), problem && rest && ", ", rest),
		html("span.soft.cut.owner", { title: work.owner }, work.owner),
		html("span.soft.extra", {}, directory(work)),
		html("span.soft.fixed.extra", { title: "How long it took" }, work.duration_text || (work.duration !== null && precise(work.duration))),
		html("span.soft.fixed", { title: "When it finished" }, dated(endOf(work), now)));
}

function finishedPanel(found, now, most, more) {
	const failedTasks = now.failed.filter((task) => !task.name);
	const past = [...found.finished, ...failedTasks].sort((a, b) => endOf(b) - endOf(a)).slice(0, most);
	const note = found.finished_jobs > 0 && count(found.finished_jobs, "job") + (found.failed_jobs ? `, ${found.failed_jobs} with failures` : "");
	return past.length > 0 && panel("finished", "Finished", note, html("div.card.list.pasts", {},
		past.map((work) => pastRow(work, now.at, namesOf(found))), found.finished_jobs + failedTasks.length > most && more));
}

export async function overview(now, most = UNFINISHED_SHOWN) {
	const total = Object.values(now.counts).reduce((sum, number) => sum + number);
	const mostFinished = now.counts.running + now.counts.waiting ? FINISHED_SHOWN : FINISHED_SHOWN_IDLE;
	const [found, nodes, chart] = await Promise.all([readOverview(most, mostFinished), nodeList(now), total <= ACTIVITY_TASKS_MAX && activity(now)]);
	return [html("div.columns", {},
		html("div", {}, await unfinishedPanel(found, now), finishedPanel(found, now, mostFinished, moreLink("finished", "Show all finished jobs"))),
		html("div", {}, nodes, chart && panel("activity", "The last ten minutes", "", chart)))];
}

export async function finished(now, most = PAGE_JOBS) {
	const more = moreLink("finished/" + (Number(most) + PAGE_JOBS), "Show more");
	return [finishedPanel(await readOverview(1, most), now, most, more) || empty("No job has finished.")];
}
