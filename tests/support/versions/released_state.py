"""Filling a release's node with tasks, and upgrading it to the current version."""

import random
import signal

from tests.support.clusters.nodes import at_once
from tests.support.clusters.user_cluster import give_to
from tests.support.helpers import CHECKOUT, copy_program, until

INPUT = random.Random(1).getrandbits(8 * 300_000).to_bytes(300_000, "big")


def upgrade(node, number=signal.SIGTERM):
    """Stop a node, and start the current version in its place."""
    node.end(number)
    node.program = CHECKOUT
    node.start()


def upgrade_machines(*nodes):
    """Kill nodes of ordinary users, and start copies of the current version."""
    for node in nodes:
        node.end(signal.SIGKILL)
        node.program = copy_program(node.top / "new version")
        give_to(node.top.stat().st_uid, node.program)
    at_once([node.start for node in nodes])


def fill(node):
    """Add a task of every kind; return the ids of those that wait for the tag `go`."""
    (node.top / "in.bin").write_bytes(INPUT)
    (node.top / "kept.txt").write_text("under its own name\n")
    node.add("echo small; echo aside >&2")
    node.add("seq 40000", name="large")
    node.add("printf '\\377\\000é'", name="binary")
    failing = [node.add("test -e fixed", name="flaky"), node.add("echo no >&2; exit 3")]
    assert node.wait() in (0, 1)
    node.call("leoronic_retry", failing[1])
    (node.directory / "fixed").touch()
    assert node.wait(node.call("leoronic_retry", "flaky").strip()) == 0
    until(
        "all have finished", lambda: set(node.states().values()) == {"done", "failed"}
    )
    node.call("leoronic_del_task", node.add("echo never", "worker:tag never"))
    options = "--priority 5 --timeout 10m --retries 2"
    waiting = [
        node.add(
            "cat in.bin", "worker:tag go", "in.bin", options, "copy", cwd=node.top
        ),
        node.add(
            "cat kept.txt", "worker:tag go", "kept.txt", "--keep-names", cwd=node.top
        ),
    ]
    return [*waiting, node.add("echo last", "queue:done copy")]
