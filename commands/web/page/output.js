// What the task on display has printed. The end of it is shown, and followed as it grows.

import { path, request } from "./api.js";
import { html } from "./dom.js";
import { rendered } from "./terminal.js";

const SHOWN_MAX = 300e3; // bytes or characters

export const unread = () => ({ text: "", at: 0, isCut: false, isComplete: false, isBusy: false, problem: "" });

/** Fetch what is new of a stream. `which` is out or err. */
export async function readOutput(stream, id, which) {
	if (stream.isComplete || stream.isBusy) return;
	stream.isBusy = true;
	try {
		for (let end = Infinity; stream.at < end;) {
			const piece = await request(`${path("output", id)}?which=${which}&at=${stream.at}`);
			end = piece.at > stream.at ? Math.min(end, piece.size) : 0;
			Object.assign(stream, { text: stream.text + piece.text, at: piece.at, isComplete: !piece.more, problem: "" });
			if (end - stream.at > SHOWN_MAX) Object.assign(stream, { text: "", at: end - SHOWN_MAX, isCut: true });
		}
	} catch (error) {
		stream.problem = error.message;
	}
	if (stream.text.length > SHOWN_MAX) Object.assign(stream, { text: stream.text.slice(-SHOWN_MAX), isCut: true });
	stream.isBusy = false;
}

export function output(stream, id, which, heading) {
	const cut = stream.isCut && `This is only its end. For all of it, run: leoronic logs ${which === "err" ? "--stderr " : ""}${id}`;
	return (stream.text || stream.problem) && html("section", { "data-key": which }, html("h2", {}, heading),
		stream.text && html("pre", { id: which, "data-key": id, "data-follows": "" }, rendered(stream.text)),
		html("div.soft.prose", {}, stream.problem || cut));
}
