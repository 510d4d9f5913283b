// Requests to the page's server. The key arrives in the address once, and is then kept
// for this tab so that it does not stay in the browser's history.

const given = new URLSearchParams(location.search).get("key");
if (given) {
	sessionStorage.setItem("key", given);
	history.replaceState(null, "", location.pathname + location.hash);
}
const key = sessionStorage.getItem("key") || "";

/** Join the parts of a path, escaping each. */
export const path = (...parts) => parts.map(encodeURIComponent).join("/");

/** Send a request and return its JSON. An error from the server has a `status`. */
export async function request(route, options = {}) {
	const response = await fetch("/api/" + route, { headers: { "X-Leoronic-Key": key }, ...options });
	if (!response.ok) throw Object.assign(new Error(await response.text()), { status: response.status });
	return response.json();
}

export const post = (route, value) => request(route, { method: "POST", body: JSON.stringify(value) });

/** Return the address of a result file, for a link or an image. `kind` is file or image. */
export const fileAddress = (kind, id, name) => `/api/${path(kind, id, ...name.split("/"))}?key=${key}`;
