// A task's output as a terminal would show it: in colours, and with redrawn lines in their last state.

import { html } from "./dom.js";

const CONTROL = /\x1b(?:\[([0-?]*)[ -/]*([@-~]|$)|\][^\x07\x1b\n]*(?:\x07|\x1b\\)?|[ -/]*[0-~]?)/g;
const STYLES = { 1: ["font-weight", "bold"], 2: ["opacity", ".7"], 3: ["font-style", "italic"], 4: ["text-decoration", "underline"] };
const RESETS = { 22: ["font-weight", "opacity"], 23: ["font-style"], 24: ["text-decoration"], 39: ["color"], 49: ["background"] };

/** One of a terminal's 256 colours. page.css has the first eight, which also stand for their bright forms. */
function colour(number) {
	if (number < 16) return `var(--ansi-${number % 8})`;
	if (number >= 232) return `rgb(${Array(3).fill(8 + 10 * (number - 232))})`;
	return `rgb(${[36, 6, 1].map((step) => Math.floor((number - 16) / step) % 6).map((level) => level && 55 + 40 * level)})`;
}

/** Change a style, which maps CSS properties to values, by the numbers of a "select graphic rendition". */
function restyle(style, numbers) {
	while (numbers.length > 0) {
		const code = numbers.shift();
		const property = { 3: "color", 9: "color", 4: "background", 10: "background" }[Math.floor(code / 10)];
		if (code === 0) style.clear();
		else if (code in STYLES) style.set(...STYLES[code]);
		else if (code in RESETS) RESETS[code].forEach((name) => style.delete(name));
		else if (code === 38 || code === 48) style.set(property, numbers.shift() === 5 ? colour(numbers.shift()) : `rgb(${numbers.splice(0, 3)})`);
		else if (property) style.set(property, colour(code % 10));
	}
}

/** Drop what a carriage return has written over, except for its colours. */
function redrawn(line) {
	const whole = line.replace(/\r+$/, "");
	const start = whole.lastIndexOf("\r") + 1;
	return (whole.slice(0, start).match(CONTROL) || []).join("") + whole.slice(start);
}

/** Return texts and elements for some output. */
export function rendered(output) {
	const text = output.includes("\r") ? output.split("\n").map(redrawn).join("\n") : output;
	const style = new Map();
	const parts = [];
	let at = 0;
	function take(end) {
		const css = Array.from(style, (pair) => pair.join(": ")).join("; ");
		if (end > at) parts.push(css ? html("span", { style: css }, text.slice(at, end)) : text.slice(at, end));
	}
	for (const control of text.matchAll(CONTROL)) {
		take(control.index);
		at = control.index + control[0].length;
		if (control[2] === "m") restyle(style, control[1].split(/[;:]/).map(Number));
	}
	take(text.length);
	return parts;
}
