"""Find out whether a version of the program starts on this machine.

A trial starts a node, waits until it answers a command, and stops it. It uses only what
every version offers: comrade.py, ghost.py, `leoronic get_tags` and the settings.
"""

from __future__ import annotations

import io
import os
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from typing import Mapping, Sequence

from node import program
from node.update.replacing import LAUNCHER, UpdateError, with_marked_lines, write_file

START_S = 60.0  # with an empty queue, even on a slow machine
MIGRATE_S = 900.0  # with the real state, which may have to be migrated
STOP_S = 10.0
POLL_S = 0.1


def unpack(archive: bytes, folder: str) -> None:
    """Unpack a version for trials: without the marked lines of whoever sent it."""
    try:
        with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
            for entry in tar:
                file = tar.extractfile(entry) if entry.isfile() else None
                if file is None or ".." in entry.name.split("/"):
                    raise tarfile.TarError(f"unexpected entry {entry.name}")
                write_file(f"{folder}/{entry.name}", file.read())
    except (EOFError, tarfile.TarError) as error:
        raise UpdateError(f"the archive is damaged: {error}") from None
    launcher = f"{folder}/{LAUNCHER}"
    write_file(launcher, with_marked_lines(program.read(launcher), b"\t:\n"))


def try_alone(folder: str, role: str) -> None:
    """Try a version with an empty state, on loopback. Raises UpdateError."""
    with tempfile.TemporaryDirectory(prefix="leoronic-trial-") as temporary:
        cookie = os.path.join(temporary, "cookie")
        with open(os.open(cookie, os.O_WRONLY | os.O_CREAT, 0o600), "w") as file:
            file.write(os.urandom(16).hex())
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            port = probe.getsockname()[1]
        settings = {
            "LEORONIC_HOME": os.path.join(temporary, "state"),
            "LEORONIC_COOKIE_FILE": cookie,
            "LEORONIC_ADDRESS": "127.0.0.1",
            "LEORONIC_PORT": str(port),
            "LEORONIC_PEERS": "",
            "LEORONIC_DISCOVERY": "off",
        }
        _try(folder, [role], settings, START_S)


def try_in_place(folder: str, words: Sequence[str], home: str, cookie: str) -> None:
    """Try a version with a stopped node's state and settings. Raises UpdateError."""
    settings = {
        "LEORONIC_HOME": home,
        "LEORONIC_COOKIE_FILE": cookie,
        "LEORONIC_MEMORY": "1",  # so that it takes no task just to hand it back
    }
    _try(folder, words, settings, MIGRATE_S)


def start_command(folder: str, words: Sequence[str]) -> list[str]:
    """Return the command for a role, such as ["ghost", "2"], with this interpreter."""
    role, *arguments = words
    return [sys.executable, "-ES", f"{folder}/{role}.py", *arguments]


def _try(
    folder: str, words: Sequence[str], settings: Mapping[str, str], seconds: float
) -> None:
    environment = {**os.environ, **settings}
    deadline = time.monotonic() + seconds
    with tempfile.TemporaryFile() as output:
        process = subprocess.Popen(
            start_command(folder, words),
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
        try:
            while process.poll() is None and time.monotonic() < deadline:
                if _answers(folder, environment):
                    return
                time.sleep(POLL_S)
            problem = f"it did not answer within {seconds:g} s"
            if process.returncode is not None:
                output.seek(0)
                last_line = os.fsdecode(output.read()).strip().rpartition("\n")[2]
                problem = last_line or f"it exited with {process.returncode}"
            raise UpdateError("the new version does not start: " + problem)
        finally:
            _stop(process)


def _answers(folder: str, environment: Mapping[str, str]) -> bool:
    if not os.path.exists(os.path.join(environment["LEORONIC_HOME"], "control")):
        return False
    command = ["bash", f"{folder}/{LAUNCHER}", "get_tags"]
    try:
        done = subprocess.run(
            command, env=environment, input=b"", capture_output=True, timeout=START_S
        )
    except subprocess.TimeoutExpired:
        return False
    return done.returncode == 0


def _stop(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(STOP_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
