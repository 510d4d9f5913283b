// Building elements, and updating the page in place.
//
// Data from the cluster only ever becomes text nodes and attribute values, never markup.
// A view builds a fresh tree on every refresh, and `update` copies the differences into
// the page. Elements that did not change are left alone, so selection, focus, scroll
// positions and half-typed input survive. Give list items a `data-key`. An element with
// `data-follows` stays scrolled to its end, until the user scrolls away from that.

const SVG = "http://www.w3.org/2000/svg";
const END_PX = 10; // A box that is this near its end counts as being there.
const HANDLERS = ["onclick", "onchange", "oninput", "onsubmit", "ondragover", "ondragleave", "ondrop"];

function fill(element, attributes, children) {
	for (const [name, value] of Object.entries(attributes)) {
		if (value === false || value === null || value === undefined) continue;
		if (HANDLERS.includes(name)) element[name] = value;
		else if (name === "style") element.style.cssText = value;
		else element.setAttribute(name, value);
	}
	for (const child of children.flat().filter(isShown)) element.append(child);
	return element;
}

const isShown = (child) => child !== null && child !== undefined && child !== false && child !== "";

/** Make an HTML element: html("div.card.soft", {title: "..."}, child, [more, children]). */
export function html(selector, attributes = {}, ...children) {
	const [tag, ...classes] = selector.split(".");
	const element = document.createElement(tag);
	element.classList.add(...classes.filter(Boolean));
	return fill(element, attributes, children);
}

/** Make an SVG element. */
export function svg(tag, attributes = {}, ...children) {
	return fill(document.createElementNS(SVG, tag), attributes, children);
}

const keyOf = (node) => node.nodeName + " " + (node.getAttribute ? node.getAttribute("data-key") : "");

function isSelected(node) {
	const selection = getSelection();
	return !selection.isCollapsed && selection.containsNode(node, true);
}

function copyInto(shown, wanted) {
	if (shown.nodeType === Node.TEXT_NODE) {
		if (shown.data !== wanted.data && !isSelected(shown)) shown.data = wanted.data;
		return;
	}
	for (const name of shown.getAttributeNames()) {
		if (!wanted.hasAttribute(name)) shown.removeAttribute(name);
	}
	for (const { name, value } of wanted.attributes) {
		if (shown.getAttribute(name) === value) continue;
		if (name === "style") shown.style.cssText = value;
		else shown.setAttribute(name, value);
	}
	for (const name of HANDLERS) shown[name] = wanted[name];
	merge(shown, Array.from(wanted.childNodes));
}

/** Make the children of `parent` equal to `wanted`, reusing the nodes that are there. */
function merge(parent, wanted) {
	const available = new Map();
	for (const node of parent.childNodes) {
		const key = keyOf(node);
		if (!available.has(key)) available.set(key, []);
		available.get(key).push(node);
	}
	const pairs = wanted.flat().filter(isShown).map((node) => [(available.get(keyOf(node)) || []).shift(), node]);
	for (const unused of Array.from(available.values()).flat()) unused.remove();
	let next = parent.firstChild;
	for (const [shown, node] of pairs) {
		if (shown) copyInto(shown, node);
		if (shown && shown === next) next = next.nextSibling;
		else parent.insertBefore(shown || node, next);
	}
}

/** Show some elements as the children of `parent`. */
export function update(parent, wanted) {
	const followers = () => Array.from(parent.querySelectorAll("[data-follows]"));
	const left = followers().filter((box) => box.scrollHeight - box.scrollTop - box.clientHeight > END_PX);
	merge(parent, wanted);
	for (const box of followers()) if (!left.includes(box)) box.scrollTop = box.scrollHeight;
}
