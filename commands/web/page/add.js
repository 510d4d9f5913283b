// The form that uploads files and adds one task for each of them.

import { path, post, request } from "./api.js";
import { html } from "./dom.js";
import { count, size } from "./format.js";
import { refresh } from "./parts.js";

const NAMES_SHOWN = 20;

function newForm() {
	const now = new Date();
	const local = new Date(now - 60e3 * now.getTimezoneOffset());
	const name = "page-" + local.toISOString().slice(5, 19).replace(/[T:]/g, "-");
	const token = crypto.getRandomValues(new Uint32Array(3)).join("-"); // The server adds it only once.
	return { files: new Map(), name, token, status: "", problem: "", isOver: false, isBusy: false };
}

const form = newForm();

function change(values) {
	Object.assign(form, values);
	refresh();
}

/** Add files, as [path, file], to those that were chosen before. Another file of the same name gets a number. */
function choose(chosen) {
	const isSame = (one, other) => one.size === other.size && one.lastModified === other.lastModified;
	for (const [wanted, file] of chosen) {
		let name = wanted;
		for (let number = 2; form.files.has(name) && !isSame(form.files.get(name), file); number++) {
			name = wanted.replace(/(\.[^./]*)?$/, `-${number}$1`);
		}
		form.files.set(name, file);
	}
	change({ problem: "" });
}

/** Return the files of a dropped file or folder, as [path, file]. */
async function filesOf(entry) {
	const result = (start) => new Promise(start);
	if (entry.isFile) return [[entry.fullPath.slice(1), await result((...ends) => entry.file(...ends))]];
	const reader = entry.createReader();
	const files = [];
	for (;;) { // A reader gives only some entries at a time.
		const entries = await result((...ends) => reader.readEntries(...ends));
		if (!entries.length) return files.sort(([a], [b]) => a < b ? -1 : 1);
		for (const each of entries) files.push(...await filesOf(each));
	}
}

async function drop(event) {
	event.preventDefault();
	if (form.isBusy) return;
	const items = Array.from(event.dataTransfer.items).filter((item) => item.kind === "file");
	const dropped = items.map((item) => [item.webkitGetAsEntry(), item.getAsFile()]); // They expire with the event.
	change({ isOver: false, isBusy: true });
	try {
		for (const [entry, file] of dropped) choose(entry && entry.isDirectory ? await filesOf(entry) : [[file.name, file]]);
	} catch (error) {
		form.problem = "Not all files could be read: " + error.message;
	}
	change({ isBusy: false });
}

function pick(event) {
	choose(Array.from(event.target.files, (file) => [file.name, file]));
	event.target.value = "";
}

async function submit(event) {
	event.preventDefault();
	if (form.isBusy) return;
	const files = Array.from(form.files);
	const field = (id) => document.getElementById(id).value;
	const job = { name: field("name").trim(), command: field("command"), values: files.map(([name]) => name), token: form.token };
	change({ isBusy: true, problem: "" });
	try {
		job.name = (await post("prepare", job)).name;
		for (const [index, [name, file]] of files.entries()) {
			change({ status: `Uploading ${name} (${index + 1} of ${files.length})` });
			await request(path("upload", job.name, ...name.split("/")), { method: "PUT", body: file });
		}
		await post("add", job);
	} catch (error) {
		change({ isBusy: false, status: "", problem: error.status ? error.message : "The server did not answer. Adding it again is safe." });
		return;
	}
	for (const shown of document.forms) shown.reset(); // The form stays until the job is drawn, and may get a second click.
	Object.assign(form, newForm());
	location.hash = path("job", job.name);
}

function chosenFiles() {
	const names = Array.from(form.files.keys());
	const bytes = Array.from(form.files.values()).reduce((sum, file) => sum + file.size, 0);
	const shown = names.slice(0, NAMES_SHOWN).join(", ") + (names.length > NAMES_SHOWN ? ", …" : "");
	return names.length > 0 && html("p.prose", { "data-key": "chosen" }, `${count(names.length, "file")}, ${size(bytes)}: ${shown} `,
		html("button", { type: "button", disabled: form.isBusy, onclick: () => change({ files: new Map() }) }, "Clear"));
}

export async function add() {
	const drag = (isOver) => (event) => {
		event.preventDefault();
		if (isOver !== form.isOver) change({ isOver });
	};
	return [html("form", { onsubmit: submit },
		html("div.drop" + (form.isOver ? ".over" : ""), { ondragover: drag(true), ondragleave: drag(false), ondrop: drop },
			"Drop files here",
			html("div.soft", {}, "or whole folders, or choose files:"),
			html("input", { type: "file", multiple: "", disabled: form.isBusy, onchange: pick }),
			chosenFiles()),
		html("label", {}, "Command, with {} for each file", html("input", { type: "text", id: "command", required: "", placeholder: "gzip -k {}" })),
		html("label", {}, "Name of the job", html("input", { type: "text", id: "name", required: "", value: form.name })),
		html("div.row", {}, html("button", { id: "go", disabled: form.isBusy }, "Add"),
			html(form.problem ? "span.bad.prose" : "span.soft.prose", { role: "status" }, form.problem || form.status)),
		html("p.soft", {}, "The files and the results are kept in ~/leoronic-page/NAME on this machine. " +
			"If that has a file of the same name, the job is called NAME-2."))];
}
