"""A person at a terminal of 80 x 24."""

import fcntl
import os
import pty
import re
import select
import struct
import subprocess
import termios

WAIT_S = 400
PROMPT = r"\[(\d+)\]\$ $"  # with the last exit code


class Shell:
    """An interactive bash on a terminal, by default in a user's ~/leoronic."""

    def __init__(self, machine, folder=None):
        self.shown = ""
        self._screen, terminal = pty.openpty()
        fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("4H", 24, 80, 0, 0))
        # With job control, bash would notice the SIGSTOP that stands for sleep.
        settings = ["TERM=xterm", "PS1=[$?]$ ", "PROMPT_COMMAND=set +m"]
        bash = ["env", *settings, "bash", "--norc", "--noediting"]
        self._process = subprocess.Popen(
            ["setsid", "--ctty", *machine.prefix, *bash],
            cwd=str(folder or machine.user_home / "leoronic"),
            env=machine.env,
            stdin=terminal,
            stdout=terminal,
            stderr=terminal,
        )
        os.close(terminal)

    def type(self, command):
        os.write(self._screen, command.encode() + b"\n")

    def press(self, key):
        """Press Ctrl and a letter."""
        os.write(self._screen, bytes([ord(key) - ord("@")]))

    def expect(self, pattern):
        """Read until the new text has this pattern; return the match."""
        start = len(self.shown)
        while not re.search(pattern, self.shown[start:]):
            assert select.select([self._screen], [], [], WAIT_S)[0], pattern
            self.shown += os.read(self._screen, 65536).decode(errors="replace")
        return re.search(pattern, self.shown[start:])

    def lines(self):
        """Return the lines that stay on the screen; a wrapped one is joined again."""
        text = re.sub(r"\x1b\[[0-9;?]*[A-Za-z]", "", self.shown)
        lines, above = [], ""
        for row in (line.rpartition("\r")[2] for line in text.split("\r\n")):
            is_wrapped = lines and lines[-1].startswith(("leoronic: ", "  not yet  "))
            if is_wrapped and row.startswith("  ") and len(above + row) > 80:
                lines[-1] += " " + row.lstrip()
            else:
                lines.append(row)
            above = row
        return lines

    def close(self):
        print(self.shown.replace("\r\n", "\n").replace("\r", "\n~ "))
        self._process.kill()
        self._process.wait()
        os.close(self._screen)
