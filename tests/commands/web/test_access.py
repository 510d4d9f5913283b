"""Access control of the page's server, and the places where its key may appear."""

import json
import os
import re
import socket
import subprocess
import time
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from commands.web import access, socket_owner
from node.update.replacing import with_marked_lines
from tests.support.browser import request
from tests.support.clusters.nodes import Member, of_user
from tests.support.helpers import copy_program, processes_of, until

pytestmark = pytest.mark.medium
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs other accounts")
OWNER, STRANGER = 65534, 1  # nobody and daemon
PATHS = (
    """page/main.js page/page.css metrics api/now api/nodes api/task/last
api/output/last api/files/last api/file/last/a.gif api/image/last/a.gif""".split()
    + [""]
)
# Arguments: the socket's own address and port, the server's, and the request.
CLIENT = """
import socket, sys
source, source_port, host, port, text = sys.argv[1:]
client = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
client.bind((source, int(source_port)))
client.connect((host, int(port)))
client.sendall(text.encode())
print(client.makefile().read())
"""
# A fake xdg-open that records its arguments and environment.
OPENER = '#!/bin/sh\nprintf %s "$*" >"$0.arguments"; env >"$0.environment"\n'


def as_user(user):
    return ["setpriv", "--reuid=%d" % user, "--regid=%d" % user, "--clear-groups"]


def page_of(node, *options):
    """Return the page's address and its key."""
    url, _, key = node.call("leoronic_web", *options).strip().partition("?key=")
    return url, key


def open_browser(node, script="leoronic_web"):
    """Run a script on a desktop; return its output and the browser's arguments."""
    opener = node.top / "bin" / "xdg-open"
    opener.parent.mkdir(exist_ok=True)
    opener.parent.chmod(0o777)
    opener.write_text(OPENER)
    opener.chmod(0o755)
    arguments = opener.with_suffix(".arguments")
    if arguments.exists():
        arguments.unlink()
    path = "%s:%s" % (opener.parent, node.env["PATH"])
    code, out, err = node.sh(script, env={"DISPLAY": ":9", "PATH": path})
    assert (code, err) == (0, b"")
    return out.decode().strip(), arguments.read_text() if arguments.exists() else ""


def get_as(user, node, url, source=("127.0.0.1", 0)):
    """Send a request from another account; return the status and the body."""
    parts = urlsplit(url)
    text = "GET %s?%s HTTP/1.0\r\nHost: localhost\r\n\r\n" % (parts.path, parts.query)
    host = "::ffff:127.0.0.1" if ":" in source[0] else "127.0.0.1"
    words = [node.env["LEORONIC_PYTHON"], "-c", CLIENT, *source, host, parts.port, text]
    answer = subprocess.check_output(
        [*as_user(user), "env", *map(str, words)], cwd="/", text=True
    )
    return int(answer.split()[1]), answer.partition("\n\n")[2].strip()


def has_mapped_addresses():
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::ffff:127.0.0.1", 0))
    except OSError:
        return False
    return True


@pytest.fixture(scope="module")
def node():
    with Member() as started:
        started.call("leoronic_run", "echo GIF89a >a.gif")
        yield started


@pytest.fixture(scope="module")
def owned():
    """The node of an ordinary account."""
    with of_user(OWNER, as_user(OWNER)) as started:
        yield started


# --- other users ----------------------------------------------------------------------


@needs_root
def test_another_user_with_the_port_number_of_an_open_tab_is_refused(owned):
    url, key = page_of(owned)
    hold = "exec 3<>/dev/tcp/127.0.0.1/%d; echo; read" % urlsplit(url).port
    words = [*as_user(OWNER), "bash", "-c", hold]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as tab:
        tab.stdout.readline()
        inode = os.stat("/proc/%d/fd/3" % tab.pid).st_ino
        rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
        port = next(int(row[1][-4:], 16) for row in rows if row[9] == str(inode))
        status, text = get_as(STRANGER, owned, url + "api/now", ("127.0.0.2", port))
    assert status == 403 and "another user" in text
    assert get_as(STRANGER, owned, url + "api/now?key=" + key)[0] == 403
    assert get_as(0, owned, url + "api/now")[0] == 403


@needs_root
@pytest.mark.parametrize("source", ["127.0.0.1", "127.0.0.2", "::ffff:127.0.0.1"])
def test_the_user_decides_and_not_the_address_or_its_family(owned, source):
    if ":" in source and not has_mapped_addresses():
        pytest.skip("IPv6 is turned off")
    url = page_of(owned)[0] + "api/now"
    assert get_as(OWNER, owned, url, (source, 0))[0] == 200
    assert get_as(STRANGER, owned, url, (source, 0))[0] == 403


def test_a_closed_socket_belongs_to_nobody_although_the_kernel_lists_it_as_root():
    with socket.socket() as listener, socket.socket() as client:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        client.connect(listener.getsockname())
        ends = client.getsockname(), listener.getsockname()
        with listener.accept()[0] as accepted:
            client.shutdown(socket.SHUT_WR)  # as `nc -N` does before it reads
            assert accepted.recv(1) == b""
            assert socket_owner.user_of(*ends) == os.geteuid()
            client.close()
            assert socket_owner.user_of(*ends) is None
        assert socket_owner.user_of(*ends) is None


# --- the key --------------------------------------------------------------------------


@pytest.mark.parametrize("options", ["", "--lan"])
def test_the_key_is_in_no_argument_list_environment_or_log(node, options):
    printed, opened = open_browser(node, "set -a; leoronic_web " + options)
    url, _, key = printed.partition("?key=")
    assert opened.startswith(url + "?ticket=")
    assert request(url + "api/now?key=" + key)[0] == 200
    assert request(url + "api/nonsense?key=" + key)[0] == 400
    paths = [node.log, node.home / "log", *(node.top / "bin").iterdir()]
    for pid in processes_of(node.home):
        paths += [Path("/proc", str(pid), name) for name in ("cmdline", "environ")]
    grep = ["grep", "-lsFf", "-", *map(str, paths)]
    assert subprocess.run(grep, input=key.encode(), capture_output=True).stdout == b""


@needs_root
@pytest.mark.parametrize("options", ["", "--lan"])
def test_a_ticket_is_exchanged_for_the_key_once_and_only_for_the_owner(owned, options):
    printed, opened = open_browser(owned, "leoronic_web " + options)
    url, _, key = printed.partition("?key=")
    ticket = opened.partition("?ticket=")[2]
    exchange = url + "api/key?ticket="
    assert get_as(STRANGER, owned, exchange + ticket)[0] == 403
    assert get_as(STRANGER, owned, url + "api/now?key=" + ticket)[0] == 403
    for forged in ("", "1" + ticket, ticket[:-1]):
        assert get_as(OWNER, owned, exchange + forged)[0] == 403
    assert get_as(OWNER, owned, exchange + ticket) == (200, json.dumps(key))
    assert get_as(OWNER, owned, exchange + ticket)[0] == 403


def test_a_ticket_expires(node, monkeypatch):
    url, key = page_of(node)
    assert request(url + "api/key?ticket=" + access.new_ticket(key))[0] == 200
    then = time.monotonic_ns() - int(access.TICKET_S * 1e9)
    monkeypatch.setattr(time, "monotonic_ns", lambda: then)
    status, text = request(url + "api/key?ticket=" + access.new_ticket(key))
    assert status == 403 and "expired" in text


@pytest.mark.slow
def test_the_marked_lines_get_the_key_but_do_not_log_it():
    node = Member()
    node.program = copy_program(node.top / "program")
    launcher = node.program / "leoronic"
    lines = b"\tleoronic_web --lan --metrics; leoronic_web; leoronic_web >address\n"
    launcher.write_bytes(with_marked_lines(launcher.read_bytes(), lines))
    with node:
        address = node.directory / "address"
        until("the lines have run", lambda: address.exists() and address.read_text())
        url, key = page_of(node)
        assert address.read_text() == "%s?key=%s\n" % (url, key)
        token = (node.home / "web-lan-metrics").read_text().strip()
        assert key not in node.told() and token not in node.told()
        assert url + "\n" in node.printed() and "key is left out" in node.printed()


# --- other sites ----------------------------------------------------------------------


@pytest.mark.parametrize("options", [(), ("--lan",)])
@pytest.mark.parametrize(
    "headers",
    [
        {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "image"},
        {"Sec-Fetch-Site": "same-site", "Sec-Fetch-Dest": "iframe"},
        {"Origin": "http://127.0.0.1:1", "Sec-Fetch-Dest": "script"},
        {"Origin": "null", "Sec-Fetch-Dest": "empty"},
        {"Referer": "http://other.example/", "Sec-Fetch-Dest": "style"},
        {"Host": "other.example"},
        {"Host": "127.0.0.1.other.example:7118"},
    ],
    ids=str,
)
def test_no_route_answers_another_site_even_with_the_key(node, options, headers):
    url, key = page_of(node, *options)
    for path in PATHS:
        assert request(url + path + "?key=" + key, **headers)[0] == 403, path


def test_another_site_may_link_to_the_page_but_not_to_its_data(node):
    url, key = page_of(node)
    link = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "document"}
    for headers in (link, {"Referer": "http://other.example/"}):
        assert request(url, **headers)[0] == 200
        assert request(url + "api/image/last/a.gif", **headers)[0] == 403
    change = dict(X_Leoronic_Key=key, body=["undrain"])
    assert request(url + "api/do", Origin="http://other.example", **change)[0] == 403
    assert request(url + "api/do", Origin="null", **change)[0] == 200


def test_own_scripts_need_no_key_to_read_and_every_answer_forbids_embedding(node):
    asked = [("GET", path, 200) for path in PATHS]
    asked += [("GET", "nonsense", 404), ("POST", "api/do", 403), ("OPTIONS", "", 501)]
    client = HTTPConnection(urlsplit(page_of(node)[0]).netloc)
    for method, path, status in asked:
        client.request(method, "/" + path)
        answer = client.getresponse()
        client.close()
        assert answer.status == status, path
        assert answer.headers["Cross-Origin-Resource-Policy"] == "same-origin"
        assert answer.headers["X-Frame-Options"] == "DENY"
        assert answer.headers["Referrer-Policy"] == "no-referrer"
        assert "Access-Control-Allow-Origin" not in answer.headers


# --- Prometheus -----------------------------------------------------------------------


def test_the_scrape_lines_have_only_fields_that_every_prometheus_knows(node):
    config = node.call("leoronic_web", "--metrics")
    node.call("leoronic_web", "--no-metrics")
    fields = " ".join(re.findall(r"(?m)^[ -]*(\w+):", config))
    assert fields == "scrape_configs job_name bearer_token static_configs targets"
