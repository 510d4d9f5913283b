"""On the login node: carry out borrow's requests, one after another.

Each line of stdin is a request in JSON, [NUMBER, METHOD, ARGUMENT...], for a method of
Agent. The answer is a marked line (ssh.py) with [NUMBER, ERROR, RESULT]. The
agent ends when its stdin does, or stays silent: a tunnel can break without closing.

It is a standalone script that is sent as text. It imports nothing of Leoronic's and has
one thread, because login nodes often limit their number.
"""

from __future__ import annotations

import base64
import io
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
from contextlib import suppress

SILENT_S = 60
COMMAND_S = 120.0  # A busy Slurm controller can take this long to answer.
LOG_BYTES = 16 << 10
RECEIPT = "made-by"  # a file in the directory; it holds the mark
READY = "listening at"  # marks the line with which the forwarder reports its start


class Agent:
    """borrow's directory and its forwarder. No request can name another directory."""

    def __init__(self, mark: str) -> None:
        self._mark = mark
        # Not os.environ, to which Python may have added LC_CTYPE.
        with open("/proc/self/environ", "rb") as file:
            pairs = [entry.partition(b"=") for entry in file.read().split(b"\0")]
        self._environ = {_text(name): _text(value) for name, _, value in pairs if name}
        self._directory = os.path.abspath(os.environ["LEORONIC_BORROW_DIRECTORY"])
        self._forwarder: subprocess.Popen[bytes] | None = None

    def describe(self, names: list[str]) -> dict[str, str]:
        """Return the directory, the user's id, and those variables that are set."""
        found = {name: self._environ[name] for name in names if name in self._environ}
        directory = _text(os.fsencode(self._directory))
        return {**found, "directory": directory, "user": str(os.getuid())}

    def install(self, archive: str) -> None:
        """Create the directory, which must not exist, and unpack files into it."""
        os.mkdir(self._directory, 0o700)
        try:
            self._write(RECEIPT, self._mark.encode())
        except OSError:  # Without its receipt, `remove` would leave it.
            shutil.rmtree(self._directory)
            raise
        with tarfile.open(fileobj=io.BytesIO(base64.b64decode(archive))) as files:
            for member in files:
                content = files.extractfile(member)
                assert content is not None
                self._write(member.name, content.read())

    def remove(self) -> bool:
        """Remove the directory if this borrow made it. Return whether it is gone."""
        if not os.path.lexists(self._directory):
            return True
        try:
            with open(os.path.join(self._directory, RECEIPT), "rb") as file:
                is_ours = file.read(LOG_BYTES) == self._mark.encode()
        except (FileNotFoundError, NotADirectoryError):
            return False
        if not is_ours or os.path.islink(self._directory):
            return False
        shutil.rmtree(self._directory)
        return True

    def listen(self, tunnel_port: int) -> None:
        """Start the forwarder, which ends with this process."""
        script = self._directory + "/program/commands/borrow/forwarder.py"
        address_file = self._directory + "/address"
        self._forwarder = subprocess.Popen(
            [sys.executable, "-I", script, str(tunnel_port), address_file, READY],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        assert self._forwarder.stdout is not None
        said = b""
        with self._forwarder.stdout as lines:
            for said in lines:
                if READY in _text(said):
                    return
        raise OSError("cannot listen for pilots: " + _text(said).strip())

    def run(self, words: list[str], stdin: str, unset: str) -> str:
        """Run a program without the variables that match `unset`; return its output."""
        kept = [pair for pair in self._environ.items() if not re.match(unset, pair[0])]
        try:
            done = subprocess.run(
                list(map(_bytes, words)),
                input=_bytes(stdin),
                env={_bytes(name): _bytes(value) for name, value in kept},
                capture_output=True,
                timeout=COMMAND_S,
            )
        except FileNotFoundError:
            raise OSError(words[0] + ": not found") from None
        except subprocess.TimeoutExpired:
            raise OSError(words[0] + " does not answer") from None
        if done.returncode:
            said = _text(done.stderr or done.stdout).strip().splitlines()
            raise OSError("; ".join(said) or f"{words[0]}: exit {done.returncode}")
        return _text(done.stdout)

    def log(self, job: str) -> str:
        """Return the end of what a pilot printed."""
        with suppress(OSError), open(f"{self._directory}/{job}.log", "rb") as file:
            file.seek(max(file.seek(0, os.SEEK_END) - LOG_BYTES, 0))
            return file.read().decode(errors="replace")
        return ""

    def serve(self) -> None:
        """Answer requests until borrow or the forwarder has gone."""
        while self._forwarder is None or self._forwarder.poll() is None:
            signal.alarm(SILENT_S)
            line = sys.stdin.buffer.readline()
            signal.alarm(0)
            if not line.endswith(b"\n"):
                return
            if line.strip():
                number, method, *arguments = json.loads(line)
                try:
                    answer = [number, "", getattr(self, method)(*arguments)]
                except OSError as error:
                    answer = [number, str(error), None]
                sys.stdout.write(f"\n{self._mark} result {json.dumps(answer)}\n")
                sys.stdout.flush()

    def _write(self, name: str, data: bytes) -> None:
        path = os.path.join(self._directory, name)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "xb") as file:
            os.fchmod(file.fileno(), 0o600)
            file.write(data)


def _text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")


def _bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


if __name__ == "__main__":
    Agent(sys.argv[1]).serve()
