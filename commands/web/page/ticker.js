// A worker that wakes the page. Browsers slow the timers of a background tab to one a
// minute, but not those of its workers.

const TICK_MS = 1000;

setInterval(() => postMessage(null), TICK_MS);
