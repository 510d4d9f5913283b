"""What the caller's machine serves, whatever a request claims."""

import json
import os
import shutil
import tempfile
import zlib
from collections import OrderedDict
from pathlib import Path

import pytest

from leoronic.shared.privacy import Consent
from leoronic.shared.tree import Tree
from node.receipts.receipt_store import ReceiptStore
from node.view import entries
from node.view.caller import file_service, indexing
from node.view.caller.file_source import FileSource, SourceSite
from node.view.caller.kept_versions import KeptVersions
from node.view.view_frames import split_message

PRIVATE = {
    "work/mine": 0o600,
    "diary": 0o600,
    "named": 0o600,
    "tools/lib/x": 0o600,
    "tools/lib/program": 0o700,
}
PUBLIC = "open closed/x .ssh/id .aws/config work/.netrc .gitconfig state/db cookie"


@pytest.fixture
def home():
    top = Path(tempfile.mkdtemp())  # Its own mode does not count.
    for name, mode in {**dict.fromkeys(PUBLIC.split(), 0o644), **PRIVATE}.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(name)
        (top / name).chmod(mode)
    (top / "closed").chmod(0o700)
    (top / "tools/bin").mkdir()
    (top / "work/key").symlink_to("../.ssh/id")
    (top / "work/keys").symlink_to(top / ".ssh")
    os.link(str(top / "cookie"), str(top / "work/same"))
    yield top
    shutil.rmtree(str(top))


def source_in(home, directory="work", root=""):
    state, environ = (
        str(home / "state"),
        {"HOME": str(home), "PATH": f"{home}/tools/bin"},
    )
    tree = Tree(root + str(home / directory), lambda path: False)
    claims = indexing.Claims(["~/named", "~/.aws/config", "~", "/"], (), ())
    claims = claims._replace(
        consent=Consent(named=[f"{home}/named", f"{root}{home}/work/mine"])
    )
    index = indexing.make_index(tree, claims, environ, state)
    own = [state, str(home / "cookie")]
    site = SourceSite(
        None,
        own,
        KeptVersions(state),
        ReceiptStore(f"{state}/receipts"),
        lambda path: 0,
    )
    return FileSource(index, site)


def ask(source, node="worker", **request):
    request = json.loads(json.dumps({"job": "", "since": 0, **request}))
    return split_message(file_service.answer(source, request, node, OrderedDict()))


def read(source, path, node="worker"):
    """Return a file's text, or why it is not served."""
    row = indexing.row_at(os.path.realpath(str(path)))
    chunks = [(0, "")] if row.size else []
    about = dict(ask="read", path=str(path), row=row, chunks=chunks, may_refer=True)
    head, body = ask(source, node, **about)
    return head.get("denied") or zlib.decompress(body).decode()


@pytest.mark.parametrize(
    "name", "work/mine named tools/lib/program open .gitconfig".split()
)
def test_claimed_and_public_files_are_served(home, name):
    assert read(source_in(home), home / name) == name


@pytest.mark.parametrize(
    "name",
    "diary closed/x .ssh/id .aws/config work/.netrc state/db cookie work/key "
    "work/keys/id work/same tools/lib/x".split(),
)
def test_other_files_are_withheld_except_from_the_callers_own_node(home, name):
    source = source_in(home)
    assert read(source, home / name) == entries.WITHHELD
    assert read(source, home / name, file_service.HOME) != entries.WITHHELD


def test_starterg_in_the_home_directory_does_not_open_it(home):
    assert read(source_in(home, "."), home / "diary") == entries.WITHHELD


def test_proc_and_dots_lead_to_nothing_more(home):
    source = source_in(home)
    assert read(source, f"/proc/self/root{home}/diary") == entries.WITHHELD
    assert read(source, "/proc/self/environ") == entries.WITHHELD
    with pytest.raises(ValueError):
        read(source, f"{home}/work/../diary")


@pytest.mark.parametrize("directory", ["work", "."])
def test_a_job_added_inside_a_view_is_served_by_the_same_rules(home, directory):
    root = f"/proc/{os.getpid()}/root"
    source = source_in(home, directory, root)
    mine = "work/mine" if directory == "work" else entries.WITHHELD
    assert read(source, f"{root}{home}/work/mine") == mine
    assert read(source, f"{root}{home}/open") == "open"
    for name in "diary closed/x work/.netrc work/key state/db cookie".split():
        assert read(source, f"{root}{home}/{name}") == entries.WITHHELD
    assert read(source, home / "open") == entries.WITHHELD, "it is not in that view"


@pytest.mark.parametrize("name", [".ssh", "closed", "work/keys"])
def test_the_names_in_a_withheld_directory_are_not_listed(home, name):
    head, body = ask(source_in(home), ask="list", path=str(home / name))
    assert (head["denied"], body) == (entries.WITHHELD, b"")


def test_a_private_cache_is_withheld_unless_programs_can_do_without_it(home):
    for name in ("fontconfig", "models"):
        (home / ".cache" / name).mkdir(parents=True)
        (home / ".cache" / name / "x").touch()
    (home / ".cache").chmod(0o700)
    source = source_in(home)
    _, body = ask(source, ask="list", path=str(home / ".cache/fontconfig"))
    assert entries.unpack(body) == {}
    _, body = ask(source, ask="list", path=str(home / ".cache"))
    assert "models" in entries.unpack(body), "it must not seem absent"
    head, _ = ask(source, ask="list", path=str(home / ".cache/models"))
    assert head["denied"] == entries.WITHHELD


def test_a_widened_scope_has_another_signature(home):
    index, key = source_in(home)._index, indexing.signing_key(str(home / "state"))
    assert index.scope.signature(key) == index.signature
    wider = index.scope._replace(named=[str(home / "diary")])
    assert wider.signature(key) != index.signature


def test_a_withheld_directory_tells_what_it_lacks_but_describes_no_file(home):
    def look_up(path):
        folder, name = os.path.split(str(home / path))
        head, body = ask(source, ask="look up", path=folder, name=name)
        return head.get("denied") or list(entries.unpack(body))

    for folder in ("closed", ".ssh"):
        (home / folder / "sub").mkdir()
        (home / folder / "link").symlink_to("sub")
    source = source_in(home)
    for path in ("closed/none", "closed/sub/none", ".ssh/none", "work/keys/none"):
        assert look_up(path) == []
    assert look_up("closed/sub") + look_up("closed/link") == ["sub", "link"]
    for path in ("closed/x", ".ssh/id", ".ssh/sub", "work/keys/link", "/proc/none"):
        assert look_up(path) == entries.WITHHELD
