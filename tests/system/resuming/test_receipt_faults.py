"""Neither a crash nor a damaged store lets a line convert a file twice."""

import shutil

import pytest

from tests.support.clusters.nodes import Member
from tests.support.helpers import copy_program, until
from tests.support.tiers import extra

pytestmark = pytest.mark.slow
LINE = "leoronic_map --resume %s 'sed -i s/x/xx/ {}; echo log >{}.log' -- a"
# The node ends at once before or after a step, if the file ../crash names that.
CRASHING = """
def _crashing(owner, name):
    method = getattr(owner, name)

    def end_if(when):
        with suppress(OSError), open(os.environ["CRASH"]) as file:
            if file.read() == f"{when} {name}":
                os.unlink(file.name)
                os._exit(9)

    def crashing(*args, **more):
        end_if("before")
        outcome = method(*args, **more)
        end_if("after")
        return outcome

    setattr(owner, name, crashing)

for _name in "begin", "expect", "end", "finish":
    _crashing(Recorder, _name)
_crashing(ResultPlacement, "_replace")
"""


@pytest.fixture(scope="module")
def crashing_program(tmp_path_factory):
    program = copy_program(tmp_path_factory.mktemp("crashing") / "program")
    with (program / "node/delivery/placing.py").open("a") as file:
        file.write(CRASHING)
    return program


def sh(node, script):
    code, out, err = node.sh(script, cwd=node.top / "work")
    return code, out.decode(), err.decode()


def with_input(node):
    (node.top / "work").mkdir()
    (node.top / "work/a").write_text("x\n")
    return node.top / "work"


def crash(node, step, options, keeps_queue):
    (node.top / "crash").write_text(step)
    sh(node, LINE % ("--no-wait " + options))
    until("the node has crashed", lambda: node.process.poll() is not None)
    if not keeps_queue:  # as with a temporary node
        for path in set(node.home.iterdir()) - {node.home / "receipts"}:
            shutil.rmtree(path) if path.is_dir() else path.unlink()
    node.start()


def crashing_node(program):
    node = Member(program=program)
    node.env["CRASH"] = str(node.top / "crash")
    return node


@pytest.mark.parametrize("keeps_queue", [extra(True), False])
@pytest.mark.parametrize(
    "step",
    [
        extra("before expect"),
        "after expect",
        "after _replace",
        "before finish",
        extra("after finish"),
    ],
)
def test_a_crash_leaves_a_result_with_its_receipt_or_neither(
    crashing_program, step, keeps_queue
):
    with crashing_node(crashing_program) as node:
        work = with_input(node)
        crash(node, step, "", keeps_queue)
        for _ in range(2):
            code, _, err = sh(node, LINE % "")
            assert code == 0, err
            assert (work / "a").read_text() == "xx\n"
        assert (work / "a.log").read_text() == "log\n"


@pytest.mark.parametrize("step, code", [extra("after begin", 0), ("before end", 1)])
def test_a_direct_run_whose_end_is_unknown_is_not_repeated(
    crashing_program, step, code
):
    with crashing_node(crashing_program) as node:
        work = with_input(node)
        crash(node, step, "--direct", keeps_queue=False)
        result = sh(node, LINE % "--direct")
        assert result[0] == code and (work / "a").read_text() == "xx\n", result
        assert sh(node, f"echo x >a; {LINE % '--direct'} && cat a")[:2] == (0, "xx\n")


@pytest.mark.parametrize(
    "options, garbage",
    [("", b"garbage" * 999), ("--direct", b"garbage"), extra("", b"")],
    ids=["view", "direct", "empty"],
)
def test_after_damage_a_line_that_replaces_its_inputs_is_refused(options, garbage):
    copy = "leoronic_map --resume 'cp {} copy' -- a"
    with Member() as node:
        work = with_input(node)
        assert sh(node, f"{LINE % options} && {copy} && leoronic_clean")[0] == 0
        node.stop()
        for path in node.home.glob("receipts/current/db*"):
            path.write_bytes(garbage)
        node.start()
        for _ in range(2):
            code, _, err = sh(node, LINE % options)
            assert code == 1 and "receipts were damaged" in err, err
            assert (work / "a").read_text() == "xx\n"
        (kept,) = node.home.glob("receipts/damaged-*")
        assert str(kept) in err and sh(node, copy)[0] == 0
        script = f"sleep 0.1; echo x >a; {LINE % options} && {LINE % options} && cat a"
        assert sh(node, script)[:2] == (0, "xx\n")
