"""Asks systemd to keep this machine awake, without blocking the event loop.

systemd-inhibit holds a lock while its command runs. That command reads a pipe from this
node, so the lock ends when the node closes the pipe, is killed or calls exec.
"""

from __future__ import annotations

import os
import re
import time
from contextlib import ExitStack

from node.kernel import processes
from node.loop import CLOSE_S, Loop, clock

PROGRAM = "systemd-inhibit"
FULL, IDLE_ONLY = "sleep:idle", "idle"  # By default, the first needs a local login.
NO_PASSWORD = "--no-ask-password"  # Versions that reject this option never ask.
HELD = "the lock is held"
COMMAND = ("sh", "-c", f"echo {HELD}; read -r line")
REFUSAL = "Failed to inhibit: (Access denied|Permission denied|Interactive auth)"
POLKIT_FOLDERS = "/etc/polkit-1/rules.d", "/etc/polkit-1/localauthority"  # new, 0.105
RETRY_S = 60.0  # after a failure, so that it does not cost a process for each task
POLL_S = 0.005  # between two checks that the process has ended
OUTPUT_BYTES = 4096  # enough for any error message


class Inhibitor:
    """Runs at most one systemd-inhibit, and reaps it."""

    def __init__(self, loop: Loop) -> None:
        self.is_refused = False  # the latest answer to a request for FULL
        self._loop = loop
        self._is_wanted = False
        self._options = [NO_PASSWORD]
        self._what = FULL
        self._pid: int | None = None
        self._lifeline: int | None = None
        self._printed = ""

    def want(self, is_wanted: bool) -> None:
        """Take or release the lock. Repeating a call has no effect."""
        self._is_wanted = is_wanted
        if not is_wanted:
            self._release()
        elif self._request not in self._loop.timers:
            self._request()

    def refusing_polkit(self) -> str:
        """After a refusal, return the folder in which a rule would allow the lock.

        Without polkit only root gets one, but then no desktop suspends the machine.
        """
        folders = POLKIT_FOLDERS if self.is_refused else ()
        return next(filter(os.path.isdir, folders), "")

    def close(self) -> None:
        """Release the lock and wait briefly, so that an update inherits no zombie."""
        self.want(False)
        until = clock() + CLOSE_S
        while not self._has_ended() and clock() < until:
            time.sleep(POLL_S)

    def _request(self, what: str = FULL) -> None:
        if self._is_wanted and self._pid is None:
            self._what = what
            self._printed = ""
            try:
                self._start()
            except OSError:  # It is not installed, or tasks have used up all processes.
                self._release()
                self._loop.timers[self._request] = clock() + RETRY_S

    def _start(self) -> None:
        argv = [PROGRAM, *self._options, "--what=" + self._what, "--who=Leoronic"]
        argv += ["--why=Tasks are running", *COMMAND]
        environ = {**os.environ, "LC_ALL": "C", "SYSTEMD_LOG_TARGET": "console"}
        with ExitStack() as always, ExitStack() as on_failure:
            stdin, self._lifeline = os.pipe()
            always.callback(os.close, stdin)
            reader, stdout = os.pipe()
            always.callback(os.close, stdout)
            on_failure.callback(os.close, reader)
            self._pid = processes.spawn(PROGRAM, argv, environ, (stdin, stdout, stdout))
            on_failure.pop_all()
        os.set_blocking(reader, False)
        self._loop.watch(reader, lambda: self._read(reader))

    def _release(self) -> None:
        if self._lifeline is not None:
            os.close(self._lifeline)
            self._lifeline = None

    def _read(self, reader: int) -> None:
        data = os.read(reader, OUTPUT_BYTES)
        self._printed = (self._printed + data.decode("latin-1"))[-OUTPUT_BYTES:]
        if self._what == FULL and HELD in self._printed:
            self.is_refused = False
        if not data:
            self._loop.unwatch(reader)
            os.close(reader)
            self._on_output_ended()

    def _has_ended(self) -> bool:
        if self._pid is not None and os.waitpid(self._pid, os.WNOHANG)[0]:
            self._pid = None
        return self._pid is None

    def _on_output_ended(self) -> None:
        """Reap the process, and choose the next request from what it printed."""
        if not self._has_ended():
            self._loop.timers[self._on_output_ended] = clock() + POLL_S
            return
        was_released = self._lifeline is None and HELD in self._printed
        self._release()
        if was_released:
            self._request()  # Another task may have started meanwhile.
        elif self._what == FULL and re.search(REFUSAL, self._printed):
            self.is_refused = True
            self._request(IDLE_ONLY)
        elif self._options and NO_PASSWORD.lstrip("-") in self._printed:
            self._options = []
            self._request()
        else:
            self._loop.timers[self._request] = clock() + RETRY_S
