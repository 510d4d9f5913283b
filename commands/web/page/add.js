// The form that uploads files and adds one task for each of them.

import { path, post, request } from "./api.js";
import { html } from "./dom.js";
import { refresh } from "./parts.js";

const newName = () => "page-" + new Date().toISOString().slice(5, 19).replace(/[T:]/g, "-");
const form = { files: [], isOver: false, status: "", name: newName() };

function change(values) {
	Object.assign(form, values);
	refresh();
}

async function submit(event) {
	event.preventDefault();
	const name = document.getElementById("name").value;
	const command = document.getElementById("command").value;
	const files = form.files;
	try {
		for (const [index, file] of files.entries()) {
			change({ status: `Uploading ${file.name} (${index + 1} of ${files.length})` });
			await request(path("upload", name, file.name), { method: "PUT", body: file });
		}
		await post("add", { name, command, values: files.map((file) => file.name) });
	} catch (error) {
		change({ status: error.message });
		return;
	}
	Object.assign(form, { files: [], status: "", name: newName() });
	location.hash = path("job", name);
}

export async function add() {
	const drag = (values) => (event) => {
		event.preventDefault();
		if (values.isOver !== form.isOver) change(values);
	};
	function drop(event) {
		event.preventDefault();
		change({ isOver: false, files: Array.from(event.dataTransfer.files) });
	}
	return [html("form", { onsubmit: submit },
		html("div.drop" + (form.isOver ? ".over" : ""), { ondragover: drag({ isOver: true }), ondragleave: drag({ isOver: false }), ondrop: drop },
			"Drop files here",
			html("div.soft.cut", {}, form.files.map((file) => file.name).join(", ") || "or choose them:"),
			html("input", { type: "file", multiple: "", onchange: (event) => change({ files: Array.from(event.target.files) }) })),
		html("label", {}, "Command, with {} for each file", html("input", { type: "text", id: "command", required: "", placeholder: "gzip -k {}" })),
		html("label", {}, "Name of the job", html("input", { type: "text", id: "name", required: "", value: form.name })),
		html("div.row", {}, html("button", { id: "go" }, "Add"), html("span.soft.prose", {}, form.status)),
		html("p.soft", {}, "The files and the results are kept in ~/leoronic-page/NAME on this machine."))];
}
