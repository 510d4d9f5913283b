"""A large output that is lost with its machine is made again, and printed once."""

import re

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.helpers import until
from tests.support.tiers import extra

pytestmark = pytest.mark.slow
LINES = "".join(f"{n}\n" for n in range(100_000))
PIECES = "--pipepart in --block 200k"
# The node ends when it is asked for a stored content.
FAULT = """
async def _end(*given, **more):
    open("{mark}", "w").close()
    os.kill(os.getpid(), {signal})
ContentServer._serve = _end
"""
# Each task prints a part, and goes on once the caller has that.
HALTING = "{}; until test -s $S/out; do sleep 0.1; done; cat"


def lose_worker_in(caller, call, signal=9):
    """Run a call whose worker dies as it sends an output; the caller's then works."""
    (caller.folder / "in").write_text(LINES)
    caller.worker.stop()
    with open(caller.worker.program / "node/transfer/serving.py", "a") as file:
        file.write(FAULT.format(mark=caller.shared / "dead", signal=signal))
    caller.worker.start()
    script = f"""export S={caller.shared}; {call} >$S/out &
        until test -e $S/dead; do sleep 0.1; done; leoronic_undrain; wait $!"""
    code, _, err = caller.sh(script, timeout=120)
    caller.worker.kill9()
    caller.worker.start()
    caller.expect_ways(*caller.ways_used())
    return code, (caller.shared / "out").read_text(), err


@pytest.mark.parametrize(
    "way, call, signal",
    [
        (Way.FULL, f"map {PIECES} '{HALTING.format('read n; echo $n')}'", 9),
        extra(Way.PLAIN, f"map {PIECES} cat", 9),
        extra(
            Way.DIRECTORY, "run 'mkdir __pycache__; : >__pycache__/m.pyc; sed G in'", 9
        ),
        extra(Way.FULL, f"map {PIECES} cat", 19),
    ],
)
def test_the_output_is_whole(caller, call, signal):
    code, out, err = lose_worker_in(caller, "leoronic_" + call, signal)
    assert code == 0 and "so those tasks run again" in err, err
    assert out.split() == LINES.split()


@pytest.mark.extra
@in_ways(Way.FULL)
def test_the_call_fails_if_the_printed_part_differs(caller):
    line = HALTING.format("echo $LEORONIC_ATTEMPT")
    code, out, err = lose_worker_in(caller, f"leoronic_run '{line} in'")
    assert code == 1 and ("1\n" + LINES).startswith(out), err
    (advice,) = re.findall("For the right one, see: (.*)", err)
    assert caller.check(advice).split() == ["2", *LINES.split()]


@pytest.mark.extra
@in_ways(Way.FULL)
@pytest.mark.parametrize("call", ["--retries 0 sed G in", "'echo >>log; sed G in'"])
def test_a_task_that_must_not_run_twice_is_left_to_the_user(caller, call):
    code, _, err = lose_worker_in(caller, "leoronic_run " + call)
    assert code == 1, err
    (advice,) = re.findall("run it again with: (.*)", err)
    script = f"leoronic_drain {caller.worker.address} >&2; id=$({advice})\n"
    out = caller.check(script + "leoronic_get_output --follow $id")
    assert out.split() == LINES.split()
    caller.expect_ways(Way.FULL, Way.LOCAL)


@pytest.mark.parametrize(
    "way, was_printed", [(Way.PLAIN, False), extra(Way.FULL, True)]
)
def test_resume_repeats_the_pieces_that_nobody_has_printed(caller, was_printed):
    (caller.folder / "in").write_text(LINES)
    call = f"leoronic_map --resume --name job %s {PIECES} 'tr 0 o'\n"
    expected = LINES.replace("0", "o").split()
    caller.check(call % "--no-wait" + "leoronic_wait job")
    if was_printed:  # as far as the queue knows
        caller.check(call % "")
    caller.worker.stop()
    caller.check("leoronic_undrain")
    until("it has left", lambda: caller.node.ready() == [caller.node.address])
    code, out, err = caller.sh(call % "")
    if was_printed:
        assert (code, out) == (0, ""), err
        (option,) = re.findall("no longer here.* add: (.*)", err)
        code, out, err = caller.sh(call % option)
    assert (code, out.split()) == (0, expected), err
    assert caller.check(call % "" + "leoronic_get_output job").split() == expected
    caller.start_worker()
    caller.expect_ways(*caller.ways_used())
