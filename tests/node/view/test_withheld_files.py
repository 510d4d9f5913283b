"""Credentials and private files, from the choice of inputs to the run."""

import hmac
import json
import os
import subprocess
import tempfile
import zlib
from collections import OrderedDict
from types import SimpleNamespace

import pytest

from commands.inputs.choosing import choose_in_batches
from commands.inputs.input_request import GUESSED, InputRequest
from commands.pool.staged_inputs import store_staged
from commands.port.remote_work import WorkSite
from commands.software.survey import Shell
from leoronic.inputs.call_files import FileReader
from leoronic.pool.task_folder import TaskRequest, write_description
from leoronic.shared.file_choice import Reason
from leoronic.shared.handover import FILES as STAGED
from leoronic.shared.handover import LoadedPrograms
from node.contents.content_store import ContentStore
from node.futures import spawn
from node.loop import Loop
from node.receipts.receipt_store import ReceiptStore
from node.running.interfaces import GrantedRun
from node.runs.dummy_way import DummyWay
from node.view import entries
from node.view.caller import file_service, indexing
from node.view.caller.file_service import HOME
from node.view.caller.file_source import FileSource, SourceSite
from node.view.caller.kept_versions import KeptVersions
from node.view.chunk_cache import ChunkCache
from node.view.directory_index import OuterScope, parse_index, read_index
from node.view.server.mirror import Mirror
from node.view.server.mirror_requests import MirrorSource
from node.view.view_frames import split_message
from node.view.worker.known_jobs import KnownJob
from node.view.writes.upper_layers import complete_folders
from node.workspace.reusable_workspaces import ReusableWorkspaces
from node.workspace.run_files import RunFiles
from records.ended import Lack
from records.needs import Needs, Workspace
from records.record import NO_HOME, Phase, Run
from records.submitter import DIRECTORY_NAME

PRIVATE = "work/.env work/sub/diary tool/settings data/diary".split()
CREDENTIALS = """work/.npmrc work/sub/id_rsa work/sub/a-target .ssh/id .my.cnf
    dotfiles/netrc dotfiles/kube/config dotfiles/aws dotfiles/config/pip/pip.conf
    .cache/huggingface/stored_tokens .fly/config.yml .pgpass""".split()
PUBLIC = "work/open work/sub/open tool/bin/open data/open dotfiles/vimrc".split()
LINKS = {
    "work/key": "../.ssh/id",
    "work/sub/z/.pypirc": "../a-target",
    "work/login": "../dotfiles/netrc",
    ".netrc": "dotfiles/netrc",
    ".kube": "dotfiles/kube",
    ".config": "dotfiles/config",
    ".aws/credentials": "../dotfiles/aws",
    ".ssh/up": "..",
}
SECRETS = PRIVATE + CREDENTIALS


@pytest.fixture
def home(tmp_path, monkeypatch):
    top = tmp_path / "home"
    for name in (*SECRETS, *PUBLIC, *LINKS):
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        if name in LINKS:
            (top / name).symlink_to(LINKS[name])
        else:
            (top / name).write_text(f"<{name}>")
            (top / name).chmod(0o600 if name in PRIVATE else 0o644)
    os.link(str(top / ".pgpass"), str(top / "work/second name"))
    (top / "work/list").write_text(".env\n.npmrc\nkey\nsub\n")
    (tmp_path / "state/files").mkdir(parents=True)
    monkeypatch.setenv("HOME", str(top))
    monkeypatch.chdir(top / "work")
    umask = os.umask(0o022)
    yield top
    os.umask(umask)


class Job:
    """A line that has been added in ~/work. Keywords are fields of InputRequest."""

    def __init__(self, home, line, **fields):
        self.home, self.state = home, str(home.parent / "state")
        self.contents = ContentStore(self.state)
        # As prefixes, these folders would be served whatever the modes above them are.
        prefixes = "tool/bin dotfiles data .fly .cache .ssh".split()
        path = ":".join([*(f"{home}/{each}" for each in prefixes), os.defpath])
        environ = {"HOME": str(home), "PATH": path}
        site = WorkSite(
            self.contents,
            lambda path: False,
            environ,
            "me",
            "Linux",
            "here",
            self.state,
            True,
        )
        request = InputRequest(f"{home}/work", [line], [[]], shell=Shell(environ))
        generator = store_staged if "staged" in fields else choose_in_batches
        *surveys, self.chosen = generator(site, request._replace(**fields))
        files, layers, *_ = self.chosen.inputs[0]
        self.needs = Needs(workspace=Workspace(layers), nearby=self.chosen.nearby)
        for survey in surveys:
            self.needs = self.needs._replace(
                files=(*files, *survey.files), submitter=survey.submitter
            )
        file = self.needs.file(DIRECTORY_NAME)
        if file:
            self.serve(read_index(self.contents.path(file.digest)))

    def serve(self, index):
        notes = (
            KeptVersions(self.state),
            ReceiptStore(f"{self.state}/receipts"),
            lambda path: 0,
        )
        self.index = index
        self.source = FileSource(index, SourceSite(self.contents, [self.state], *notes))

    def ask(self, request, node="worker"):
        about = {"job": "", "since": 0, "may_refer": True}
        request = json.loads(json.dumps({**about, **request}))
        return split_message(
            file_service.answer(self.source, request, node, OrderedDict())
        )

    def stored(self, names=SECRETS):
        data = b"".join(p.read_bytes() for p in self.home.parent.glob("state/files/*"))
        return {name for name in names if f"<{name}>".encode() in data}

    def served(self, names=SECRETS, root=""):
        """Return the files that a view can list and read."""
        found = set()
        for name in names:
            path = f"{root}{self.home}/{name}"
            head, body = self.ask(
                {
                    "ask": "read",
                    "path": path,
                    "row": indexing.row_at(path),
                    "chunks": [(0, "")],
                }
            )
            if head.get("denied") != entries.WITHHELD:
                assert zlib.decompress(body).decode() == f"<{name}>"
                assert not self.ask({"ask": "list", "path": os.path.dirname(path)})[0]
                found.add(name)
        return found

    def run_plain(self, line, node, missed=()):
        """Run in a plain workspace; return the output, and the first lack or None."""
        loop, lacks, printed = Loop(lambda: None, pytest.fail), [], []
        notes = tempfile.mkdtemp(dir=self.state)
        files = RunFiles(loop, str(self.home.parent), notes, self.contents, None)
        files.is_untrusted = node == "pilot"

        async def ask(request):
            return self.ask(request, node)

        async def job_of(record, key):
            link = SimpleNamespace(ask=ask, node="", is_here=node == HOME)
            return KnownJob(self.index, 0, link, link)

        async def find(file, node):
            return True

        runs = {path: Run("me", 0, Phase.RETURNED, {"missed": path}) for path in missed}
        key = os.urandom(8).hex()
        runs[key] = Run("me", 0, Phase.GRANTED, {"caller": "me"})
        record = SimpleNamespace(
            needs=self.needs,
            runs=runs,
            label="",
            command=line,
            adder="me",
            home=NO_HOME,
            caller_for=lambda key: "me",
        )
        recorder = SimpleNamespace(void=None, note=lambda *lack: lacks.append(lack))
        host = SimpleNamespace(job_of=job_of, find=find)
        run = DummyWay(
            ReusableWorkspaces(files, None), host, GrantedRun(key, record), recorder
        )

        async def perform():
            task = await run.prepare()
            printed.append(
                subprocess.check_output(line, shell=True, cwd=task.directory)
            )
            workspace = run._directory.slot.workspace
            run._on_used(workspace.dummies.used())
            self.changes = [entry.path for entry in workspace.changes().entries]

        try:
            activity = spawn(perform())
            while not activity.is_done:
                loop.turn(loop.clock() + 0.1)
        finally:
            run.discard()
            files.close(10)
        return printed[0].decode(), lacks[0] if lacks else None


@pytest.mark.parametrize(
    "line",
    [
        "ls",
        "git status",
        "tar c . sub ../data ~/.ssh ~",
        "sh open",
        "xargs cat <list",
        "cat sub/d$(x) ~/.ssh/i$(x) sub",
    ],
)
def test_a_line_that_names_no_secret_sends_and_serves_none(home, line):
    job = Job(home, line)
    job.ask({"ask": "take", "needed": [], "optional": list(dict(job.index.rows()))})
    assert job.stored() == job.served() == set()
    assert job.stored(PUBLIC) == {"work/open", "work/sub/open"}
    assert job.served(PUBLIC) == set(PUBLIC)


@pytest.mark.parametrize(
    "line, fields, stored, outside",
    [
        ("ls; cat .env key .n* sub/d*", {}, "", ""),
        ("ls", dict(sends=[".env", "key", ".n*"]), "work/.env .ssh/id work/.npmrc", ""),
        ("true", dict(is_map=True, rows=[[".npmrc"], ["sub"], ["key"]]), "", ""),
        (
            "cat ./{} {}/diary",
            dict(is_map=True, rows=[[".env"], ["sub"], ["../data/diary"]]),
            "work/.env",
            "data/diary",
        ),
        (
            "true",
            dict(sends=["sub", "../data", "~/.ssh"]),
            "work/sub/diary",
            "data/diary",
        ),
        (
            "true",
            dict(sends=["sub", "sub/id_rsa"]),
            "work/sub/diary work/sub/id_rsa",
            "",
        ),
        ("cat ~/.netrc ../data/*", dict(sends=["~/.ssh/id"]), "", ".ssh/id"),
        (
            "ls",
            dict(umask=0o077),
            "work/.env work/sub/diary",
            "tool/settings data/diary",
        ),
        ("ls", dict(umask=0o027), "", ""),
        (
            "true",
            dict(sends=[".env", "sub", "key"], variables={GUESSED: "2"}),
            "work/.env",
            "",
        ),
    ],
)
def test_only_what_the_user_has_released_leaves(home, line, fields, stored, outside):
    job = Job(home, line, **fields)
    assert job.stored() == set(stored.split())
    assert job.served() == {*stored.split(), *outside.split()}


@pytest.mark.parametrize("fields", [dict(shell=None), dict(no_send=True, sends=["."])])
def test_a_task_without_views_and_dummies_is_sent_whole_folders(home, fields):
    assert Job(home, "ls", **fields).stored() >= {"work/.env", "work/.npmrc"}


def test_a_withheld_file_is_an_omission_unless_it_is_sent_too(home):
    (home / "work/sub/a-target").unlink()
    (part,) = Job(home, "ls sub", sends=["sub/id_rsa"], is_dry_run=True).chosen.parts
    assert list(part.omitted) == [("sub/diary", Reason.PRIVATE, True)]


@pytest.mark.parametrize(
    "line, word",
    [
        (". ./.env", "./.env"),
        ("ssh -i ~/.ssh/id host", "~/.ssh/id"),
        ("cat ../data/d*", "'../data/d*'"),
        ("ls sub; echo >.env", ""),
    ],
)
def test_a_line_that_names_a_withheld_file_stays_at_home(home, line, word):
    assert Job(home, line).needs.submitter.home_only.partition("--send ")[2] == word


def test_the_modes_in_an_environment_that_is_all_private_say_nothing(home):
    (home / "tool/pyvenv.cfg").touch(0o600)
    assert Job(home, "true").served() == {"tool/settings"}


def test_a_view_lists_a_withheld_file_even_if_it_is_ignored(home):
    (home / "work/.leoronicignore").write_text("diary\n")
    job = Job(home, "ls sub")
    assert "diary" in job.index.folders["sub"]
    assert "diary" in entries.unpack(
        job.ask({"ask": "list", "path": f"{home}/work/sub"})[1]
    )
    sent = dict.fromkeys(job.chosen.parts[0].paths)
    assert complete_folders(sent, job.index) == {"sub/z"}


@pytest.mark.parametrize("entries_max", [3, 5000], ids=["large", "small"])
def test_a_plain_workspace_has_the_file_only_at_home(home, monkeypatch, entries_max):
    monkeypatch.setattr(indexing, "ENTRIES_MAX", entries_max)
    job, local = Job(home, "ls"), subprocess.check_output(["ls", "-AR"]).decode()
    for node in ("pilot", "worker"):
        assert job.run_plain("ls -AR", node) == (local, None)
        assert job.changes == []
        assert job.run_plain("cat key", node)[1] == ("key", Lack.FILE)
    private = "it reads key, which is private", Lack.HOME
    assert job.run_plain("true", "worker", ["key"])[1] == private
    assert job.run_plain("true", "worker", ["."])[1][1] is Lack.HOME
    assert job.run_plain("cat key sub/diary; echo >>.env", HOME) == (
        "<.ssh/id><work/sub/diary>",
        None,
    )
    assert job.changes == [".env"] and job.stored() == set()


def test_at_home_a_missed_file_is_supplied_as_it_was_at_the_add(home):
    job = Job(home, "true")
    assert job.run_plain("cat .env", HOME, [".env"]) == ("<work/.env>", None)
    assert job.stored() == set()
    (home / "work/.env").write_text("another")
    assert job.run_plain("cat .env", HOME, [".env"])[1][1] is Lack.VERSION


@pytest.mark.parametrize("name, is_kept", [("work/.env", False), ("work/open", True)])
def test_a_view_at_home_neither_caches_nor_traces_a_secret(home, name, is_kept):
    job, path = Job(home, "ls"), str(home / name)
    supply = MirrorSource(
        lambda request, then: then(*job.ask(request, HOME)), job.index.scope, False
    )
    cache, row = ChunkCache(job.state), indexing.row_at(path)
    mirror, chunk = Mirror(supply, cache, (), {}), entries.version_key(path, row) + ".0"
    mirror.chunks.fetch(path, row, [0])
    assert mirror.read(path, row, 0, 99).decode() == f"<{name}>"
    assert cache.has(chunk) == bool(mirror.chunks.stored(chunk)) == is_kept


def test_a_nested_job_is_filtered_by_the_machine_that_has_the_files(home):
    first, root = Job(home, "true").index, f"/proc/{os.getpid()}/root"
    job = Job(home, "ls", directory=f"{root}{home}/work")
    assert job.stored() == set()
    outer = OuterScope(first.scope, first.signature, 0, first.scope.directory, "me")
    job.serve(job.index._replace(outer=outer))
    assert job.served(root=root) == set()
    job.serve(job.index._replace(outer=outer._replace(signature="another node's")))
    assert job.served(root=root) == {n for n in SECRETS if n.startswith("work/")}


def test_an_index_of_version_1_3_keeps_its_signature_and_its_private_files(home):
    job = Job(home, "true")
    scope, key = job.index.scope[:11], indexing.signing_key(job.state)
    signature = hmac.new(key, json.dumps(scope).encode(), "sha256").hexdigest()
    job.serve(parse_index(entries.pack([scope, signature, *job.index[2:7]])))
    assert job.index.scope.signature(key) == signature
    assert job.served() == set(PRIVATE)


def job_of_pool(home, send, strings):
    send, folder = list(map(os.path.expanduser, send)), home.parent / "staged"
    roots = [SimpleNamespace(path=os.getcwd())]
    interest = FileReader().read(send, {"open"}, set(strings.split()), roots, False)
    interest.view.write(str(folder / STAGED))
    options = SimpleNamespace(chooses_python=True, name="")
    task_request = TaskRequest(interest, frozenset(), "", ())
    write_description(str(folder), task_request, options, LoadedPrograms())
    return Job(home, "true", staged=str(folder))


@pytest.mark.parametrize(
    "send, strings, stored, outside",
    [
        ([], "sub .npmrc key ~/.ssh/id ../data", "", ""),
        ([], ".env ../data/diary", "work/.env", "data/diary"),
        (["sub", ".npmrc", "~/.my.cnf"], "", "work/sub/diary work/.npmrc", ".my.cnf"),
    ],
)
def test_a_pool_has_the_same_filter(home, send, strings, stored, outside):
    job = job_of_pool(home, send, strings)
    assert job.stored() == set(stored.split())
    assert job.served() - job.stored() == set(outside.split())


# --- closed folders -------------------------------------------------------------------

IN_CLOSED = {"work/shut/a", "work/shut/tool", "work/shut/in/b"}
ENCLOSED = {*IN_CLOSED, "work/shut/key", "work/shut/inner/c", "work/sub/deep/d"}


@pytest.fixture
def closed(home):
    for name in ENCLOSED:
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).write_text(f"<{name}>")
    modes = {"": 0o700, "shut": 0o700, "shut/inner": 0o700, "sub/deep": 0o744}
    modes.update({"sub": 0o750, "shut/tool": 0o755, "shut/key": 0o600})
    for name, mode in modes.items():
        (home / "work" / name).chmod(mode)
    (home / "work/shortcut").symlink_to("shut/a")
    (home / "work/way").symlink_to("shut/in")
    (home / "work/list").write_text("shut/a\n")
    return home


@pytest.mark.parametrize(
    "line, fields, released",
    [
        ("sh open", {}, set()),
        ("tar c . shut", {}, set()),
        ("xargs cat <list", {}, set()),
        ("sh open shut/a", {}, IN_CLOSED),
        ("ls shut/in", {}, IN_CLOSED),
        ("cat shortcut", {}, IN_CLOSED),
        ("cat sub/deep/*", {}, {"work/sub/deep/d"}),
        ("true", dict(is_map=True, rows=[["shut/a"]]), IN_CLOSED),
        ("true", dict(sends=["shut"]), ENCLOSED - {"work/sub/deep/d"}),
        ("sh open", dict(umask=0o077), ENCLOSED),
    ],
)
def test_a_closed_folder_stays_unless_the_user_opens_it(closed, line, fields, released):
    job = Job(closed, line, **fields)
    job.ask({"ask": "take", "needed": [], "optional": list(dict(job.index.rows()))})
    assert job.stored(ENCLOSED) == job.served(ENCLOSED) == released
    assert {n for n in ENCLOSED if job.source.public_file(f"{closed}/{n}")} == released
    assert job.served(PUBLIC) == set(PUBLIC)


def test_a_file_in_a_closed_folder_is_missed_elsewhere_and_read_at_home(closed):
    job = Job(closed, "sh open")
    assert job.run_plain("cat shut/a", "worker")[1] == ("shut/a", Lack.FILE)
    assert job.run_plain("true", "worker", ["shut/a"])[1][1] is Lack.HOME
    assert job.run_plain("cat shut/a", HOME, ["shut/a"]) == ("<work/shut/a>", None)
    assert job.stored(ENCLOSED) == set()


@pytest.mark.parametrize(
    "send, strings, released",
    [
        ([], "shut", set()),
        ([], "shut/a", IN_CLOSED),
        (["sub"], "", {"work/sub/deep/d"}),
    ],
)
def test_a_pool_keeps_a_closed_folder_too(closed, send, strings, released):
    job = job_of_pool(closed, send, strings)
    assert job.stored(ENCLOSED) == job.served(ENCLOSED) == released


@pytest.mark.parametrize("line", ["ls linked/", "ls ../far", "cat ../far/shut/a"])
def test_a_closed_folder_below_a_link_or_an_outside_path_counts_too(home, line):
    (home / "far/shut").mkdir(0o700, parents=True)
    (home / "far/shut/a").write_text("<far/shut/a>")
    (home / "work/linked").symlink_to("../far")
    job = Job(home, line)
    assert not job.stored(["far/shut/a"])
    assert bool(job.served(["far/shut/a"])) == line.startswith("cat")


def test_programs_on_the_path_are_served_from_a_closed_folder(closed):
    job = Job(closed, "true", variables={"PATH": f"{closed}/work/shut:{os.defpath}"})
    assert job.served(ENCLOSED) == IN_CLOSED
