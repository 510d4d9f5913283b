"""Find out whether a version of the program starts on this machine.

A trial starts a node, waits until it answers a command, and stops it. It uses only what
every version offers: comrade.py, ghost.py, `leoronic get_tags` and the settings.

The trial node has a state directory and a port of its own. No command and no other node
reaches it, so it cannot acknowledge anything, and what it does to its state is dropped.
"""

from __future__ import annotations

import io
import os
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from contextlib import contextmanager
from typing import Callable, Iterator, Mapping, Sequence

from node import program
from node.links.beacons import bound
from node.program import LAUNCHER
from node.update import INSTALLER, UpdateError, last_line
from node.update.replacing import link_or_copy, with_marked_lines, write_file

ANSWER_S = 60.0  # for a command, even on a slow machine
START_S = 900.0  # for a start, which may have to migrate the state
STOP_S = 10.0
POLL_S = 0.1

# What a start may migrate, and how it is copied. Contents are named by their digest and
# never edited, so a hard link is as good as a copy.
STATE: dict[str, Callable[[str, str], object]] = {
    "format": shutil.copy2,
    "queue": shutil.copy2,
    "files": link_or_copy,
}
EXPANDED_BYTES_MAX = 256 << 20  # of a version; this one has about 4 MiB


def unpack(archive: bytes, folder: str) -> list[str]:
    """Unpack a version without the marked lines of its sender; return its paths."""
    paths = []
    try:
        with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
            for entry in tar:
                file = tar.extractfile(entry) if entry.isfile() else None
                if file is None or ".." in entry.name.split("/"):
                    raise tarfile.TarError(f"unexpected entry {entry.name}")
                if entry.offset_data + entry.size > EXPANDED_BYTES_MAX:
                    raise tarfile.TarError(
                        f"it has over {EXPANDED_BYTES_MAX >> 20} MiB"
                    )
                write_file(f"{folder}/{entry.name}", file.read(), is_synced=False)
                paths.append(entry.name)
    except (EOFError, tarfile.TarError) as error:
        raise UpdateError(f"the archive is damaged: {error}") from None
    if LAUNCHER not in paths:
        raise UpdateError(f"the new version is incomplete: {LAUNCHER} is missing")
    launcher = f"{folder}/{LAUNCHER}"
    write_file(launcher, with_marked_lines(program.read(launcher), b"\t:\n"))
    return paths


def try_alone(folder: str) -> None:
    """Try a version's comrade with an empty state, on loopback. Raises UpdateError."""
    with tempfile.TemporaryDirectory(prefix="leoronic-trial-") as temporary:
        cookie = os.path.join(temporary, "cookie")
        with open(os.open(cookie, os.O_WRONLY | os.O_CREAT, 0o600), "w") as file:
            file.write(os.urandom(32).hex())
        with isolation(os.path.join(temporary, "state"), "127.0.0.1", cookie) as apart:
            try_with(folder, ["comrade"], apart)


def copy_state(home: str, copy: str) -> None:
    """Copy the state of a stopped node for a trial."""
    os.mkdir(copy, 0o700)
    for name, copy_file in STATE.items():
        source = f"{home}/{name}"
        target = f"{copy}/{name}"
        if os.path.isdir(source):
            _copy_folder(source, target, copy_file)
        elif os.path.exists(source):
            copy_file(source, target)


def _copy_folder(source: str, target: str, copy: Callable[[str, str], object]) -> None:
    """Like shutil.copytree, but stop at the first error, and raise that one."""
    os.mkdir(target, 0o700)
    for entry in list(os.scandir(source)):
        if entry.is_dir():
            _copy_folder(entry.path, f"{target}/{entry.name}", copy)
        else:
            copy(entry.path, f"{target}/{entry.name}")


@contextmanager
def isolation(home: str, address: str, cookie: str) -> Iterator[dict[str, str]]:
    """Provide the settings that cut a node off: all others use another port number.

    The port stays bound meanwhile, or the kernel could give it to another socket before
    the node has started. The node may share it, since this socket does not listen.
    """
    with bound(socket.SOCK_STREAM, address, 0) as reservation:
        yield {
            "LEORONIC_HOME": home,
            "LEORONIC_COOKIE_FILE": cookie,
            "LEORONIC_ADDRESS": address,
            "LEORONIC_PORT": str(reservation.getsockname()[1]),
            "LEORONIC_PEERS": "",
            "LEORONIC_DISCOVERY": "off",
            "LEORONIC_MEMORY": "1",
        }


def start_command(folder: str, words: Sequence[str]) -> list[str]:
    """Return the command for a role, such as ["ghost", "2"], with this interpreter."""
    role, *arguments = words
    return [sys.executable, "-BES", f"{folder}/{role}.py", *arguments]


def try_with(folder: str, words: Sequence[str], settings: Mapping[str, str]) -> None:
    """Try a version in a role, with these settings and ours. Raises UpdateError."""
    environment = {**os.environ, **settings, INSTALLER: str(os.getpid())}
    deadline = time.monotonic() + START_S
    with tempfile.TemporaryFile() as output:
        process = subprocess.Popen(
            start_command(folder, words),
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
        try:
            problem = _await_answer(process, folder, environment, deadline)
            if problem and process.returncode is not None:
                output.seek(0)
                problem = last_line(output.read()) or problem
            if problem:
                raise UpdateError("the new version does not start: " + problem)
        finally:
            _stop(process)


def _await_answer(
    process: subprocess.Popen[bytes],
    folder: str,
    environment: Mapping[str, str],
    deadline: float,
) -> str:
    """Wait until a trial node answers a command. Return why it did not, or ''."""
    control = os.path.join(environment["LEORONIC_HOME"], "control")
    command = ["bash", f"{folder}/{LAUNCHER}", "get_tags"]
    problem = f"it did not answer within {START_S:g} s"
    while process.poll() is None and time.monotonic() < deadline:
        if os.path.exists(control):
            deadline = min(deadline, time.monotonic() + ANSWER_S)
            try:
                done = subprocess.run(
                    command,
                    env=environment,
                    input=b"",
                    capture_output=True,
                    timeout=ANSWER_S,
                )
            except subprocess.TimeoutExpired:
                return f"it did not answer within {ANSWER_S:g} s"
            if done.returncode == 0:
                return ""
            problem = last_line(done.stderr) or "leoronic get_tags fails"
        time.sleep(POLL_S)
    if process.returncode is None:
        return problem
    return f"it exited with {process.returncode}"


def _stop(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(STOP_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
