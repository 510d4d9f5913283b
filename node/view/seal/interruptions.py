"""Whether a signal may have made one of a sealed copy's system calls fail.

A signal ends a held call that the listener has not yet received. The listener learns
only that some call is missing. The kernel repeats that call, unless the signal's
handler was installed without SA_RESTART. Then the call fails with EINTR, and a program
that does not expect that from `stat` takes the file for missing.

So this follows which signals may arrive, and which have such a *fragile* handler. The
runtime of Go signals its own threads all the time, but none of its handlers is fragile.
"""

from __future__ import annotations

import os
import signal
from contextlib import suppress

from node.kernel.call_filter import FOLLOWED_SIGNALS
from node.view.seal.own_processes import number_of


def _program_of(pid: int) -> str:
    return os.readlink(f"/proc/{pid}/exe")


class Interruptions:
    """What one copy's held calls have shown about its signals."""

    def __init__(self) -> None:
        # Pairs of a program and a signal. A fork keeps its program and its handlers.
        self._fragile: set[tuple[str, int]] = set()
        self._sent: set[tuple[str, int]] = set()  # by a process or a timer
        self._has_sent_other = False  # a signal whose handlers are not known
        self._has_fragile_parent = False  # for SIGCHLD, as dash is
        self._ended: set[int] = set()  # its children, whose signal may be on its way
        self._witness = 0  # a thread that was held when all of those were gone

    @property
    def may_fail(self) -> bool:
        """Whether a call that is missing now may have failed."""
        if self._has_sent_other or not self._sent.isdisjoint(self._fragile):
            return True
        # A child that is killed ends without a call, so another cause must be known.
        return self._has_fragile_parent and bool(self._ended or not self._sent)

    def note_handler(self, pid: int, number: int) -> None:
        """Note a fragile handler. Raises OSError."""
        self._fragile.add((_program_of(pid), number))
        self._has_fragile_parent |= number == signal.SIGCHLD

    def note_signal(self, pid: int, number: int) -> None:
        """Note that a process, or a group, may get a signal from now on."""
        if number in FOLLOWED_SIGNALS and pid > 0:
            with suppress(FileNotFoundError, ProcessLookupError):  # It has ended.
                self._sent.add((_program_of(pid), number))
        elif number not in (0, signal.SIGKILL):
            self._has_sent_other = True

    def note_exit(self, pid: int) -> None:
        """Note that a process is about to end."""
        if self._has_fragile_parent:
            with suppress(OSError):  # It is gone, or its parent is.
                parent = _program_of(number_of(pid, "PPid"))
                if (parent, signal.SIGCHLD) in self._fragile:
                    self._ended.add(number_of(pid, "Tgid"))
                    self._witness = 0

    def note_call(self, pid: int) -> None:
        """Note any held call, once the missing ones before it have been judged.

        Calls arrive in order, so the witness's next one follows all that the signals of
        those children can have ended.
        """
        if pid == self._witness:
            self._ended.clear()
        if self._ended:
            is_over = not any(os.path.exists(f"/proc/{each}") for each in self._ended)
            self._witness = pid if is_over else 0
