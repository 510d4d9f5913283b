"""The line on a terminal that says what `join` or `leave` is doing, and for how long.

It is erased at the end, and never written to a pipe or a file. ssh's stderr passes
through here, so that a message of the other machine gets a line of its own.
"""

from __future__ import annotations

import os
import select
import threading
import time
from contextlib import suppress

from commands.port.columns import cut
from node.terminal import MESSAGE_MARK, printable

ERASE = b"\r\033[K"
REDRAW_S = 0.1  # also the longest wait in `close`
USUAL_COLUMNS = 80  # of a terminal that does not tell
PIPE_BYTES = 1 << 16  # One read empties a pipe.


class StepLine:
    """The progress of the work on one machine."""

    def __init__(self, host: str) -> None:
        self.step = ""  # Nothing is drawn without one, so ssh can ask for a password.
        self.errors: int | None = None  # the descriptor to give ssh as its stderr
        self._host = host
        self._began = time.monotonic()
        self._is_closing = False
        if os.isatty(2):
            messages, self.errors = os.pipe()
            self._thread = threading.Thread(
                target=self._draw, args=(messages,), daemon=True
            )
            self._thread.start()

    def close(self) -> None:
        """Print the remaining messages, and erase the line."""
        if self.errors is not None:
            self.step = ""
            self._is_closing = True
            os.close(self.errors)
            self._thread.join()

    def _draw(self, messages: int) -> None:
        shown = b""
        is_last = is_mid_line = False
        with suppress(OSError), open(messages, "rb", 0) as pipe:  # It may hang up.
            while not is_last:
                is_last = self._is_closing
                is_ready = select.select([pipe], [], [], 0 if is_last else REDRAW_S)[0]
                said = pipe.read(PIPE_BYTES) if is_ready else b""
                if said:
                    is_mid_line = not said.endswith(b"\n")
                line = self._line() if self.step and not is_mid_line else b""
                if said or line != shown:
                    os.write(2, (ERASE if shown else b"") + said + line)
                    shown = line

    def _line(self) -> bytes:
        columns = os.get_terminal_size(2).columns or USUAL_COLUMNS
        elapsed = f" ({time.monotonic() - self._began:.0f} s)"
        text = printable(f"{MESSAGE_MARK}{self._host}: {self.step}")
        return os.fsencode(cut(text, max(columns - 1 - len(elapsed), 1)) + elapsed)
