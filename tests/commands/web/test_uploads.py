"""An upload to the page is stored whole, or leaves everything as it was."""

import os
import shutil
import socket
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.support import requires
from tests.support.browser import request
from tests.support.clusters.distant_worker import unshare_command
from tests.support.clusters.nodes import Member
from tests.support.helpers import PATIENCE_S, until

pytestmark = pytest.mark.medium
CHUNKED = "Transfer-Encoding: chunked"


class Page:
    """A node's page, with one uploaded file."""

    def __init__(self, node):
        self.url, _, self.key = node.call("leoronic_web").strip().partition("?key=")
        top = Path("/proc/%d/root%s" % (node.pid, node.top))  # with the node's mounts
        self.directory = top / "leoronic-page" / "job"
        self.file = self.directory / "f"
        shutil.rmtree(str(self.directory), ignore_errors=True)
        assert self.put(b"old") == (200, "{}")

    def put(self, data, path="job/f"):
        return request(self.url + "api/upload/" + path, data, X_Leoronic_Key=self.key)

    def begin(self, headers, data=b"", path="upload/job/f"):
        """Send the start of a request, and return the socket."""
        address = ("127.0.0.1", urlsplit(self.url).port)
        client = socket.create_connection(address, PATIENCE_S)
        lines = ["PUT /api/%s HTTP/1.1" % path, "Host: localhost"]
        lines += ["X-Leoronic-Key: " + self.key, *headers, "", ""]
        client.sendall("\r\n".join(lines).encode() + data)
        return client

    def send(self, *parts, **more):
        """Send a request as it is, and return the status."""
        with self.begin(*parts, **more) as client:
            client.shutdown(socket.SHUT_WR)
            return status_of(client)

    def files(self):
        return {path.name: path.read_bytes() for path in self.directory.iterdir()}

    def has_partial(self):
        return len(os.listdir(str(self.directory))) > 1


def status_of(client):
    with client.makefile("rb") as answer:
        return int(answer.readline().split()[1])


@pytest.fixture(scope="module")
def node():
    with Member() as started:
        yield started


@pytest.fixture
def page(node):
    return Page(node)


@pytest.mark.parametrize("size", [0, 3 << 20])
def test_data_that_is_piped_to_curl_is_stored(page, size):
    requires.programs("curl")
    data = os.urandom(size)
    words = ["curl", "-fsS", "--noproxy", "*", "-H", "X-Leoronic-Key: " + page.key]
    words += ["-T", "-", page.url + "api/upload/job/f"]
    assert subprocess.check_output(words, input=data) == b"{}"
    assert page.files() == {"f": data, "f.~1~": b"old"}


def test_chunks_may_have_extensions_and_trailers_and_may_carry_json(page):
    data = b"A;x=y\r\n0123456789\r\n2 \r\n\r\n\r\n0\r\nTrailer: z\r\n\r\n"
    assert page.send(["Transfer-Encoding: Chunked"], data) == 200
    assert page.files() == {"f": b"0123456789\r\n", "f.~1~": b"old"}
    data = b'3\r\n["u\r\n8\r\nndrain"]\r\n0\r\n\r\n'
    assert page.send([CHUNKED], data, path="do") == 200


@pytest.mark.parametrize(
    "headers, data, status",
    [
        ([], b"new", 411),
        (["Content-Length:"], b"new", 400),
        (["Content-Length: -3"], b"new", 400),
        (["Content-Length: 0_1"], b"new", 400),
        (["Content-Length: 4"], b"new", 400),
        (["Content-Length: 0", "Content-Length: 3"], b"new", 400),
        (["Content-Length: 0", CHUNKED], b"3\r\nnew\r\n0\r\n\r\n", 400),
        (["Content-Length: 3", "Content-Range: bytes 3-5/6"], b"new", 400),
        (["Transfer-Encoding: gzip, chunked"], b"3\r\nnew\r\n0\r\n\r\n", 400),
        ([CHUNKED], b"2\r\nnew\r\n0\r\n\r\n", 400),
        ([CHUNKED], b"-3\r\nnew\r\n0\r\n\r\n", 400),
        ([CHUNKED], b"new", 400),
    ],
    ids=str,
)
def test_a_body_of_unclear_length_changes_nothing(page, headers, data, status):
    assert page.send(headers, data) == status
    assert page.files() == {"f": b"old"}


def test_chunks_that_are_cut_at_any_byte_change_nothing(page):
    data = b"03\r\nnew\r\n1\r\n!\r\n0\r\n\r\n"
    for size in range(len(data)):
        assert page.send([CHUNKED], data[:size]) == 400, size
        assert page.files() == {"f": b"old"}


def test_continue_is_sent_only_if_the_request_is_acceptable(page):
    headers = ["Content-Length: 3", "Expect: 100-continue"]
    with page.begin(headers) as client:
        assert status_of(client) == 100
    until("the partial file is gone", lambda: not page.has_partial())
    assert page.files() == {"f": b"old"}
    page.key = "wrong"
    with page.begin(headers) as client:
        assert status_of(client) == 403


def test_a_node_that_stops_during_an_upload_leaves_no_part_of_it():
    with Member() as node:
        page = Page(node)
        page.directory = node.top / "leoronic-page" / "job"
        with page.begin(["Content-Length: 9"], b"new") as client:
            until("the upload has begun", page.has_partial)
            node.stop()
            assert client.recv(1) == b""
        assert page.files() == {"f": b"old"}


def test_a_full_disk_is_reported_and_changes_nothing():
    node = Member()
    (node.top / "leoronic-page").mkdir()
    mount = 'mount -t tmpfs -o size=64k small ~/leoronic-page && exec "$@"'
    command = [*unshare_command(), "sh", "-c", mount, "sh", *node.command()]
    node.command = lambda: command
    with node:
        page = Page(node)
        status, text = page.put(bytes(20 << 20))
        assert status == 507 and "not stored" in text and "No space" in text
        assert page.files() == {"f": b"old"}


@pytest.mark.parametrize(
    "path",
    ["job/a/%2e%2e/g", "job/a%2fg", "all/f", "job/", "job/%2e%2e", "job", "%2e%2e/f"],
)
def test_a_path_that_names_no_file_of_the_job_is_refused(page, path):
    assert page.put(b"new", path)[0] == 400
    assert page.files() == {"f": b"old"}


def test_an_upload_loses_no_earlier_one(page):
    for data in b"old", b"new", b"new", b"newer":
        assert page.put(data)[0] == 200
    assert page.files() == {"f": b"newer", "f.~1~": b"old", "f.~2~": b"new"}


def test_a_form_that_is_sent_twice_adds_one_job(page, node):
    def post(route, **more):
        form = {"name": "job", "command": "cat {}", "values": ["f"], "token": "1"}
        return request(page.url + route, {**form, **more}, X_Leoronic_Key=page.key)

    assert post("api/prepare") == post("api/prepare") == (200, '{"name": "job-2"}')
    assert post("api/prepare", token="2", values=["g"]) == (200, '{"name": "job"}')
    assert post("api/add", values=[])[0] == 400 and not node.rows()
    assert post("api/add") == post("api/add") == (200, "{}")
    assert len(node.rows()) == 1


def test_names_that_are_not_utf_8_stay_apart(page):
    assert page.put(b"1", "job/%E8")[0] == page.put(b"2", "job/%E9")[0] == 200
    assert sorted(os.listdir(bytes(page.directory))) == [b"f", b"\xe8", b"\xe9"]


def test_an_upload_does_not_write_through_a_link(page, node):
    outside = node.top / "outside"
    outside.mkdir()
    (outside / "f").write_text("mine")
    (page.directory / "soft").symlink_to(outside / "f")
    os.link(str(outside / "f"), str(page.directory / "hard"))
    (page.directory.parent / "linked").symlink_to(outside)
    assert page.put(b"new", "job/soft")[0] == page.put(b"new", "job/hard")[0] == 200
    assert page.put(b"new", "linked/f")[0] == 409
    (page.directory / "inner").symlink_to(outside)
    assert page.put(b"new", "job/inner/f")[0] == 409
    (page.directory / "inner").unlink()
    assert page.files() == {
        "f": b"old",
        "soft": b"new",
        "hard": b"new",
        "hard.~1~": b"mine",
    }
    assert [path.read_text() for path in outside.iterdir()] == ["mine"]


@pytest.mark.parametrize("before, after", [(0o400, 0o400), (0o4755, 0o700)], ids=oct)
def test_an_upload_never_widens_permissions(page, before, after):
    assert page.file.stat().st_mode & 0o7777 == 0o600
    page.file.chmod(before)
    assert page.put(b"new")[0] == 200
    assert page.file.stat().st_mode & 0o7777 == after
