"""Real ghosts for tests, each with its own folders, address and environment.

    with GhostCluster(2, 2) as cluster:            # two comrades, two ghosts
        cluster.nodes[0].add("echo hi", "worker:tag ghost1")

They use loopback with discovery off, like the comrades of nodes.py. Ghost N has the
tag `ghostN`, and all have the tag `spooky`.
"""

import signal
import subprocess
from pathlib import Path
from typing import Any, Dict, List, Optional, Sequence

from tests.support.clusters.nodes import Cluster, Member, until
from tests.support.helpers import CHECKOUT, PATIENCE_S, children_of, processes_of


class Ghost:
    """One ghost. `start` takes the arguments of ghost.py."""

    def __init__(self, top: Path, node: Member, number: int, peers: List[str]) -> None:
        self.address = "127.0.0.%d" % (30 + number)
        self.home = top / ("ghost state %d" % number)
        self.directory = top / ("ghost %d" % number)
        self.directory.mkdir()
        self.log = top / ("ghost %d.log" % number)
        self.env = dict(node.env, LEORONIC_HOME=str(self.home))
        self.env.update(LEORONIC_ADDRESS=self.address, LEORONIC_CORES="2")
        self.env.update(LEORONIC_TAGS="ghost%d spooky" % number)
        self.env["LEORONIC_PEERS"] = " ".join(peers)
        self.program = CHECKOUT
        self.prefix: List[str] = []
        self.process: Optional[subprocess.Popen[bytes]] = None

    def start(self, *args: str, redirection: str = "") -> None:
        """Start it without waiting until it is attached."""
        words = [self.env["LEORONIC_PYTHON"], str(self.program / "ghost.py"), *args]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [
                    *self.prefix,
                    "bash",
                    "-c",
                    'exec "$@" ' + redirection,
                    "ghost",
                    *words,
                ],
                env=self.env,
                cwd=str(self.directory),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def printed(self) -> str:
        return self.log.read_text(errors="replace")

    def kill9(self) -> None:
        self.end(signal.SIGKILL)

    def stop(self) -> int:
        return self.end(signal.SIGTERM)

    def end(self, number: signal.Signals) -> int:
        """Send it a signal and wait until it has ended; return its exit code."""
        assert self.process
        self.process.send_signal(number)
        return self.process.wait(PATIENCE_S)

    def close(self) -> None:
        """Stop it; fail if it left a process behind."""
        if self.process:
            self.process.send_signal(signal.SIGCONT)
            self.stop()
            until("the ghost's processes are gone", lambda: not processes_of(self.home))


class GhostCluster(Cluster):
    """Comrades, and ghosts that are attached to the first of them."""

    def __init__(self, count: int, ghosts: int, first: int = 11, **more: Any) -> None:
        super().__init__(count, first, **more)
        top, numbers = self.nodes[0].top, range(1, ghosts + 1)
        self.ghosts = [Ghost(top, self.nodes[0], n, self.addresses) for n in numbers]

    @staticmethod
    def await_attached(
        ghost: Ghost, node: Member, seen_by: Optional[Member] = None
    ) -> None:
        """Wait until a ghost is attached to this comrade."""

        def is_attached() -> bool:
            row: Dict[str, Any] = (seen_by or node).members().get(ghost.address, {})
            return str(row.get("clairvoyant")).rpartition("@")[2] == node.address

        what = "%s is a ghost of %s\n%s"
        until(what % (ghost.address, node.address, ghost.printed()), is_attached)

    def begin(self, count: int) -> List[str]:
        """Add gated tasks and wait until the ghosts run them; return their names."""
        names = ["t%d" % i for i in range(count)]
        commands = [self.ledger.task(name, gated=True) for name in names]
        self.nodes[-1].add_all(
            [c + "; echo said" for c in commands], "worker:tag spooky"
        )
        until("all tasks run", lambda: len(self.ledger.running()) == count)
        return names

    def finish(self, tasks: Sequence[str], extra: Sequence[str] = ()) -> List[int]:
        """Finish the tasks, of which only `extra` may repeat; return their attempts."""
        self.ledger.open_gate()
        last = self.nodes[-1]
        assert last.wait() == 0
        self.ledger.check(tasks, extra)
        rows = last.rows()
        assert {last.output(row["id"]) for row in rows} == {b"said\n"}
        return sorted(row["attempt"] for row in rows)

    def start(self) -> None:
        super().start()
        for ghost in self.ghosts:
            ghost.start()
        for ghost in self.ghosts:
            for node in self.nodes:
                self.await_attached(ghost, self.nodes[0], seen_by=node)

    def __exit__(self, kind: Any, problem: Any, traceback: Any) -> None:
        for ghost in self.ghosts if problem is not None else []:
            log = ghost.home / "log"
            print(ghost.printed(), log.read_text() if log.exists() else "")
        super().__exit__(kind, problem, traceback)

    def close(self) -> None:
        try:
            for ghost in self.ghosts:
                ghost.close()
        finally:
            super().close()


def relays_of(node: Member) -> List[int]:
    """Return the relay processes of a comrade."""
    return children_of(node.pid, b"node.relay")
