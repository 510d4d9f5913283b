// Chooses the view from the address (#VIEW/ARGUMENT/...) and refreshes it.
//
// A view is an async function (now, ...arguments) that returns the elements to show.
// `now` is the answer of /api/now. Views keep no elements: dom.js merges each result
// into the page.

import { add } from "./add.js";
import { request } from "./api.js";
import { html, update } from "./dom.js";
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
const REST_FACTOR = 4; // After a slow answer, rest so many times as long: it costs the node.

const byId = (id) => document.getElementById(id);
let timer = 0;
let generation = 0; // An answer to an earlier request is dropped.
let shownView = "";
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

function problemText(error) {
	if (error.status && error.status !== 503) return error.message;
	const me = lastNow ? lastNow.me : "This node";
	const others = (lastNow ? lastNow.nodes : []).filter((node) => node.name !== me && node.state !== "lost");
	const where = others.map((node) => node.name).join(" or ") || "another machine";
	return `${me} does not answer. To continue, run "leoronic web" on ${where}.`;
}

async function show() {
	clearTimeout(timer);
	const mine = ++generation;
	const began = performance.now();
	let parts = null;
	let problem = "";
	const [view, words] = route();
	try {
		if (!document.hidden || !lastNow) {
			lastNow = await request("now");
			parts = await VIEWS[view](lastNow, ...words);
		}
	} catch (error) {
		problem = problemText(error);
	}
	if (mine !== generation) return;
	showTabs(view);
	if (view !== shownView) update(byId("main"), []);
	shownView = view;
	if (parts) update(byId("main"), parts);
	if (lastNow) update(byId("title"), [html("span", {}, "via " + lastNow.me)]);
	update(byId("gone"), [html("span", {}, problem)]);
	byId("gone").hidden = !problem;
	timer = setTimeout(show, Math.max(REFRESH_MS, REST_FACTOR * Math.min(performance.now() - began, 2000)));
}

addEventListener("hashchange", show);
addEventListener("refresh", show);
matchMedia("(max-width: 700px)").addEventListener("change", show);
document.addEventListener("visibilitychange", show);
new Worker("/page/ticker.js").onmessage = refreshTitle;
show();
