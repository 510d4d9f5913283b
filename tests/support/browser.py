"""Debian's chromium, driven over WebDriver. It can look up no host name."""

import base64
import json
import os
import shutil
import signal
import subprocess
import urllib.error
import urllib.request
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.helpers import children_of, free_port, until

FLAGS = """--headless=new --no-sandbox --disable-gpu --disable-background-networking
--disable-component-update --no-first-run --window-size=1200,900""".split()
FLAGS.append("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")

# Elements that stick out of the screen, and short words that are spread over two lines.
LAYOUT_FAULTS = r"""
const faults = [];
if (document.documentElement.scrollWidth > innerWidth) faults.push("the page scrolls");
for (const element of document.querySelectorAll("body *")) {
    const isClipped = element.parentElement.closest(".graph, .cut");
    const box = element.getBoundingClientRect();
    if (!isClipped && box.right > innerWidth + 1) faults.push(element.outerHTML);
}
const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
while (walker.nextNode()) {
    const node = walker.currentNode;
    const isProse = node.parentElement.closest(".prose, p, label, pre, .job, .banner");
    const short = node.data.replace(/\S{20,}/g, (long) => " ".repeat(long.length));
    for (const word of short.matchAll(isProse ? /\w+/g : /\S+/g)) {
        const range = new Range();
        range.setStart(node, word.index);
        range.setEnd(node, word.index + word[0].length);
        const tops = Array.from(range.getClientRects(), (box) => Math.round(box.top));
        if (new Set(tops).size > 1) faults.push("broken: " + word[0]);
    }
}
return faults;
"""
GIF = r"printf 'GIF89a\1\0\1\0\200\0\0\0\0\0\0\0\0,\0\0\0\0\1\0\1\0\0\2\2D\1\0;'"


def request(url, body=None, **headers):
    """Send an HTTP request; return the status and the body."""
    data = (
        body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    )
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    asked = urllib.request.Request(url, data, named)
    try:
        with urllib.request.urlopen(asked, timeout=60) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as refused:
        return refused.code, refused.read().decode()


class Browser:
    """A browser without a window."""

    def __init__(self, folder: Path) -> None:
        port = free_port()
        self.driver = subprocess.Popen(
            ["chromedriver", "--port=%d" % port],
            stdout=subprocess.DEVNULL,
            env={"HOME": str(folder), "PATH": "/usr/bin:/bin", "TMPDIR": str(folder)},
        )
        self.url = "http://127.0.0.1:%d" % port
        until("the driver is ready", self._is_ready)
        options = {"goog:chromeOptions": {"args": FLAGS}}
        made = self._call("/session", {"capabilities": {"alwaysMatch": options}})
        self.url += "/session/" + made["sessionId"]

    def _is_ready(self):
        try:
            return request(self.url + "/status")[0] == 200
        except OSError:
            return False

    def _call(self, path, body):
        code, text = request(self.url + path, body)
        assert code == 200, text
        return json.loads(text)["value"]

    def open(self, url):
        """Go to an address."""
        self._call("/url", {"url": url})

    def run(self, script, *args):
        """Run a script in the page, and return its result."""
        return self._call("/execute/sync", {"script": script, "args": args})

    def text(self):
        """Return the visible text of the page."""
        return self.run("return document.body.innerText")

    def show(self, view, *texts):
        """Go to a view; wait until it has replaced the last one, with these texts."""
        self.run("location.hash = arguments[0]", view)
        drawn = "return document.querySelector('main').dataset.hash === location.hash"
        until(view + " is drawn", lambda: self.run(drawn))
        until("%s in %s" % (texts, view), lambda: all(t in self.text() for t in texts))

    def click(self, text):
        """Click the first button with this label."""
        script = "return Array.from(document.querySelectorAll('button')).filter("
        script += "b => b.textContent === arguments[0]).slice(0, 1)"
        script += ".map(b => setTimeout(() => b.click()))"
        assert self.run(script, text), "there is no button " + text

    def close(self):
        """Stop the browser and its driver."""
        for pid in children_of(self.driver.pid):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
        self.driver.kill()
        self.driver.wait()

    def devtools(self, command, **params):
        """Send a command of the DevTools protocol."""
        return self._call("/goog/cdp/execute", {"cmd": command, "params": params})

    def point_at(self, selector):
        """Scroll to an element, and return the coordinates of its middle."""
        script = """const element = document.querySelector(arguments[0]);
            element.scrollIntoView({block: "center"});
            const box = element.getClientRects()[0];
            return {x: box.x + box.width / 2, y: box.y + box.height / 2}"""
        return self.run(script, selector)

    def press(self, selector, times=1, **more):
        """Click an element with the mouse, perhaps twice."""
        where = self.point_at(selector)
        for number in range(1, times + 1):
            for kind in "mousePressed", "mouseReleased":
                event = dict(where, type=kind, button="left", clickCount=number, **more)
                self.devtools("Input.dispatchMouseEvent", **event)

    def drop(self, selector, *paths):
        """Drag files and folders from the disk onto an element."""
        data = {"items": [], "files": list(map(str, paths)), "dragOperationsMask": 1}
        where = self.point_at(selector)
        for kind in "dragEnter", "dragOver", "drop":
            self.devtools("Input.dispatchDragEvent", type=kind, data=data, **where)

    def type(self, selector, text):
        """Replace the text of a field."""
        self.run("document.querySelector(arguments[0]).select()", selector)
        self.devtools("Input.insertText", text=text)

    def tabs(self):
        """Return the handles of all tabs."""
        return json.loads(request(self.url + "/window/handles")[1])["value"]

    def switch_to(self, tab):
        """Make a tab the one that the other methods use."""
        self._call("/window", {"handle": tab})

    def set_viewport(self, width, height=900):
        """Lay the page out for a screen of this size."""
        size = dict(width=width, height=height, deviceScaleFactor=1, mobile=False)
        self.devtools("Emulation.setDeviceMetricsOverride", **size)

    def answer(self, is_yes):
        """Answer the open question; return its text."""
        text = json.loads(request(self.url + "/alert/text")[1])["value"]
        self._call("/alert/" + ("accept" if is_yes else "dismiss"), {})
        return text

    def notice(self):
        """Wait for a message box, close it, and return its text."""
        until("a message appears", lambda: request(self.url + "/alert/text")[0] == 200)
        return self.answer(True)

    def screenshot(self, path):
        data = json.loads(request(self.url + "/screenshot")[1])["value"]
        Path(path).write_bytes(base64.b64decode(data))


@contextmanager
def browser_at(url, tmp_path_factory):
    if not shutil.which("chromedriver"):
        pytest.skip("there is no browser: apt install chromium chromium-driver")
    with closing(Browser(tmp_path_factory.mktemp("browser"))) as started:
        started.open(url)
        yield started
