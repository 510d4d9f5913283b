// Numbers, times and names as short text, in the units of the command line.

export function size(bytes) {
	if (bytes < 1024) return count(Math.round(bytes), "byte");
	let unit = 0;
	for (bytes /= 1024; bytes >= 1024 && unit < 3; unit++) bytes /= 1024;
	return (bytes < 10 ? bytes.toFixed(1) : Math.floor(bytes)) + "KMGT"[unit];
}

export function duration(seconds) {
	const whole = Math.max(Math.floor(seconds), 0);
	const two = (major, minor) => `${Math.floor(whole / major[0])}${major[1]}` +
		`${String(Math.floor((whole % major[0]) / minor[0])).padStart(2, "0")}${minor[1]}`;
	if (whole >= 86400) return two([86400, "d"], [3600, "h"]);
	if (whole >= 3600) return two([3600, "h"], [60, "m"]);
	return whole >= 60 ? two([60, "m"], [1, "s"]) : whole + "s";
}

/** A duration that has its fraction if it is short. */
export const precise = (seconds) => seconds < 10 ? seconds.toFixed(2) + "s" : duration(seconds);

export const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;

/** A time in the browser's zone: "today 09:30", "yesterday 23:10" or "3 Mar 09:30". */
export function dated(at, now) {
	const [then, today] = [new Date(1000 * at), new Date(1000 * now)];
	const midnight = (date) => new Date(date).setHours(0, 0, 0, 0);
	const daysAgo = Math.round((midnight(today) - midnight(then)) / 86400e3);
	const [, month, day, year] = then.toDateString().split(" ");
	if (daysAgo > 1 && then.getFullYear() !== today.getFullYear()) return `${Number(day)} ${month} ${year}`;
	return `${["today", "yesterday"][daysAgo] || `${Number(day)} ${month}`} ${then.toTimeString().slice(0, 5)}`;
}

/** "a", "a and b", "a, b and c". */
export const listed = (names) => [names.slice(0, -1).join(", "), ...names.slice(-1)].filter(Boolean).join(" and ");

/** Spell the commands in a node's message as `leoronic VERB`. Not for a task's own text. */
export const spelt = (text) => text.replace(/(^|\s)leoronic_(?!utilities)([a-z_]+)(?=[.,;]?(\s|$))/g, "$1leoronic $2");
