// Numbers as short text, in the units of the command line.

export function size(bytes) {
	if (bytes < 1024) return count(Math.round(bytes), "byte");
	let unit = 0;
	for (bytes /= 1024; bytes >= 1024 && unit < 3; unit++) bytes /= 1024;
	return (bytes < 10 ? bytes.toFixed(1) : Math.floor(bytes)) + "KMGT"[unit];
}

export function duration(seconds) {
	const whole = Math.max(Math.round(seconds), 0);
	const two = (major, minor) => `${Math.floor(whole / major[0])}${major[1]}` +
		`${String(Math.floor((whole % major[0]) / minor[0])).padStart(2, "0")}${minor[1]}`;
	if (whole >= 86400) return two([86400, "d"], [3600, "h"]);
	if (whole >= 3600) return two([3600, "h"], [60, "m"]);
	return whole >= 60 ? two([60, "m"], [1, "s"]) : whole + "s";
}

export const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;
