// Requests to the page's server. The address brings the key, or a ticket that buys it
// once. The key is then kept for all tabs of this server, and out of the address bar.

import { spelt } from "./format.js";

const given = new URLSearchParams(location.search);
if (location.search) history.replaceState(null, "", location.pathname + location.hash);
if (given.get("key")) localStorage.setItem("key", given.get("key"));

async function useTicket(ticket) {
	const response = await fetch("/api/key?ticket=" + encodeURIComponent(ticket));
	if (response.ok) localStorage.setItem("key", await response.json());
}

// If the ticket fails, the first request that needs the key says what to do.
const started = given.has("ticket") && useTicket(given.get("ticket")).catch(() => {});
const key = () => localStorage.getItem("key") || "";
let isLan = false;

/** Join the parts of a path, escaping each. */
export const path = (...parts) => parts.map(encodeURIComponent).join("/");

/** Send a request and return its JSON. An error from the server has a `status`. */
export async function request(route, options = {}) {
	await started;
	const response = await fetch("/api/" + route, { headers: { "X-Leoronic-Key": key() }, ...options });
	isLan = response.headers.has("X-Leoronic-Lan");
	if (!response.ok) throw Object.assign(new Error(spelt((await response.text()).replace(/^leoronic[_ ]\w+: /, ""))), { status: response.status });
	return response.json();
}

export const post = (route, value) => request(route, { method: "POST", body: JSON.stringify(value) });

/** The address of a route, for a link. Links get copied, so they never carry a key that can change anything. */
export const address = (...parts) => "/api/" + path(...parts) + (isLan ? "?key=" + key() : "");

/** The address of a result file. `kind` is file or image. */
export const fileAddress = (kind, id, name) => address(kind, id, ...name.split("/"));
