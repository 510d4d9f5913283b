// Chooses the view from the address (#VIEW/ARGUMENT/...) and refreshes it.
//
// A view is an async function (now, ...arguments) that returns the elements to show.
// `now` is the answer of /api/now. Views keep no elements: dom.js merges each result
// into the page.

import { add } from "./add.js";
import { request } from "./api.js";
import { html, update } from "./dom.js";
import { dated } from "./format.js";
import { job } from "./jobs.js";
import { nodes } from "./nodes.js";
import { finished, overview } from "./overview.js";
import { task, tasks } from "./tasks.js";
import { timeline } from "./timeline.js";
import { refreshTitle } from "./title.js";
import { waits } from "./waits.js";

const VIEWS = { jobs: overview, now: overview, finished, job, nodes, tasks, task, timeline, waits, add };
const TABS = { jobs: "Jobs", nodes: "Nodes", tasks: "Tasks", timeline: "Timeline", waits: "Waiting", add: "Add" };
const TAB_OF = { now: "jobs", finished: "jobs", job: "jobs", task: "tasks" };
const REFRESH_MS = 1000;
const STALE_MS = 4000; // A view that has waited so long for an answer is marked as old.
const REST_FACTOR = 4; // After a slow answer, rest so many times as long: it costs the node.

const byId = (id) => document.getElementById(id);
let timer = 0;
let generation = 0; // An answer to an earlier request is dropped.
let shownView = "";
let shownAt = 0; // when its data arrived
let lateTimer = 0;
let lastNow = null;

function route() {
	const [name, ...words] = location.hash.slice(1).split("/").map(decodeURIComponent);
	return name in VIEWS ? [name, words.map((word) => word || undefined)] : ["jobs", []];
}

function showTabs(view) {
	const current = TAB_OF[view] || view;
	update(byId("nav"), Object.entries(TABS).map(([name, label]) =>
		html("a", { href: "#" + name, "aria-current": name === current && "page" }, label)));
}

/** Say why there is no answer, and what to do. Only the server can know that its node has stopped. */
function problemText(error) {
	if (error.status && error.status !== 503) return error.message;
	const me = lastNow ? lastNow.me : "this machine";
	const others = (lastNow ? lastNow.nodes : []).filter((node) => node.name !== me && node.state === "ready").map((node) => node.name);
	if (error.status) return `Leoronic has stopped on ${me}. To continue, run "leoronic web" on ${others.slice(0, 3).join(" or ") || "a machine where it runs"}.`;
	return "This page's server has ended or cannot be reached. It ends after ten minutes without use, and when Leoronic is stopped. " +
		`To continue, run "leoronic web" on ${[me, ...others].slice(0, 3).join(" or ")}.`;
}

/** Show a problem, or none for "". What stays of the view beneath it is old, and has no buttons. */
function showProblem(problem) {
	const isStale = Boolean(problem) && byId("main").hasChildNodes();
	const age = isStale && ` What is shown below is from ${dated(shownAt / 1000, Date.now() / 1000)}.`;
	update(byId("gone"), [html("span", {}, problem, age)]);
	byId("gone").hidden = !problem;
	byId("main").classList.toggle("stale", isStale);
}

async function show() {
	clearTimeout(timer);
	lateTimer = lateTimer || setTimeout(showProblem, STALE_MS, "The answer is slow to come, and the page is waiting for it.");
	const mine = ++generation;
	const began = performance.now();
	let parts = null;
	let problem = "";
	const { hash } = location;
	const [view, words] = route();
	const subject = view === "job" || view === "task" ? `${view} ${words[0]}` : view;
	try {
		if (!document.hidden || !lastNow) {
			lastNow = await request("now");
			parts = await VIEWS[view](lastNow, ...words);
		}
	} catch (error) {
		problem = problemText(error);
	}
	if (mine !== generation) return;
	clearTimeout(lateTimer);
	lateTimer = 0;
	showTabs(view);
	if (subject !== shownView) update(byId("main"), []);
	shownView = subject;
	byId("main").dataset.hash = hash; // Tests wait for it, since the last view stays until the answer is here.
	if (parts) {
		update(byId("main"), parts);
		shownAt = Date.now();
	}
	if (lastNow) update(byId("title"), [html("span", {}, "via " + lastNow.me)]);
	if (parts || problem) showProblem(problem);
	timer = setTimeout(show, Math.max(REFRESH_MS, REST_FACTOR * Math.min(performance.now() - began, 2000)));
}

addEventListener("hashchange", show);
addEventListener("refresh", show);
matchMedia("(max-width: 700px)").addEventListener("change", show);
document.addEventListener("visibilitychange", show);
new Worker("/page/ticker.js").onmessage = refreshTitle;
show();
