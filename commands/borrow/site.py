"""The machine from which Slurm is called: a login node through ssh, or this one.

All commands share one ssh connection, so a password or second factor is typed once.
borrow keeps a private directory there, on the file system that compute nodes share:

    program/      this version of Leoronic, without the cookie
    credential    what pilots prove to the gateway
    address       the host and port of the forwarder
    contents/     inputs that one pilot has fetched for all, with locks/
    JOB.log       what each pilot printed
"""

from __future__ import annotations

import io
import os
import select
import shlex
import shutil
import subprocess
import tarfile
import tempfile
import threading
import time
from contextlib import suppress
from typing import IO, Sequence

from node import program

COMMAND_S = 120.0  # A busy Slurm controller can take this long to answer.
ALIVE_S = 10.0  # between two signs of life to the forwarder, which waits a minute
MASTER_OPTIONS = (
    "ControlMaster=yes",
    "ControlPersist=30",  # It ends by itself if borrow is killed.
    "ServerAliveInterval=5",
    "ServerAliveCountMax=3",
    "ConnectTimeout=20",
)
SSH_FAILED = 255
PYTHON_CHECK = "import sqlite3, sys; sys.exit(sys.version_info < (3, 7))"


class SiteError(Exception):
    """A command on the cluster failed; the text is what it said."""


class Disconnected(SiteError):
    """The ssh connection failed, so the command may or may not have run."""


class Site:
    """The connection to a cluster, and borrow's directory on it."""

    def __init__(self, host: str, setup: str, session: str) -> None:
        self.name = host or "this machine"
        self.directory = ""  # absolute, once installed
        self._host, self._setup, self._session = host, setup, session
        self._sockets = tempfile.mkdtemp(prefix="leoronic-ssh-")
        self._ssh = ["ssh", "-S", self._sockets + "/master"]
        self._forwarder: subprocess.Popen[bytes] | None = None

    def connect(self) -> None:
        """Open the ssh connection. ssh may ask questions on the terminal."""
        if not self._host:
            return
        if shutil.which("ssh") is None:
            raise SiteError("ssh is not installed here: apt install openssh-client")
        self._disconnect()
        options = [word for option in MASTER_OPTIONS for word in ("-o", option)]
        words = [*self._ssh, *options, "--", self._host, "true"]
        if subprocess.call(words, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL):
            raise Disconnected(f"cannot connect to {self._host}")

    def run(self, script: str, stdin: bytes = b"") -> str:
        """Run a line of bash on the cluster and return its output."""
        return self._call(self._words(script), stdin)

    def command_line(self, *words: str) -> str:
        """Return a line of bash that runs the user's --setup and then a program."""
        program = " ".join(map(shlex.quote, words))
        return f"eval {shlex.quote(self._setup)} >&2 </dev/null; exec {program}"

    def install(self, credential: bytes) -> None:
        """Create the private directory, with the program and the pilots' credential."""
        try:
            self.run(self.command_line("python3", "-c", PYTHON_CHECK))
        except Disconnected:
            raise
        except SiteError as error:
            raise SiteError(
                f"{self.name} needs python3, version 3.7 or newer, with sqlite3 "
                f"({error}). Try: --setup 'module load python'"
            ) from None
        directory = "~/.leoronic-borrow-" + self._session
        script = f"mkdir -m 700 {directory} && cd {directory} && pwd"
        # Known before it is filled, so that it is removed if that fails.
        self.directory = self.run(script).splitlines()[-1]
        self.run("tar -xzmf - -C " + shlex.quote(self.directory), _archive(credential))

    def open_tunnel(self, gateway_port: int) -> None:
        """Let connections to the login node reach the gateway on this machine."""
        port = str(gateway_port)
        if self._host:
            request = ["-O", "forward", "-R", f"127.0.0.1:0:127.0.0.1:{port}"]
            try:
                port = self._call([*self._ssh, *request, "--", self._host])
            except SiteError as error:
                raise SiteError(f"{self._host} refuses a tunnel: {error}") from None
        script = self.directory + "/program/commands/borrow/forwarder.py"
        address_file = self.directory + "/address"
        line = self.command_line("python3", "-I", script, port, address_file)
        self._forwarder = forwarder = subprocess.Popen(
            self._words(line),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            bufsize=0,
            start_new_session=True,  # Ctrl-C must leave it up for the last results.
        )
        assert forwarder.stdout is not None
        # In a thread, because Slurm may keep the caller waiting for minutes.
        threading.Thread(
            target=_keep_alive, args=[forwarder.stdin], daemon=True
        ).start()
        while select.select([forwarder.stdout], [], [], COMMAND_S)[0]:
            said = forwarder.stdout.readline()  # Login scripts may print lines first.
            if said.startswith(b"listening at"):
                return
            if not said:
                break
        raise Disconnected(f"cannot listen for pilots on {self.name}")

    def has_tunnel(self) -> bool:
        """Return whether the forwarder is running."""
        return self._forwarder is not None and self._forwarder.poll() is None

    def remove_directory(self) -> None:
        """Remove all that borrow has put on the cluster."""
        if self.directory:
            self.run("rm -rf " + shlex.quote(self.directory))

    def close(self) -> None:
        """End the tunnel and the connection."""
        self._disconnect()
        shutil.rmtree(self._sockets, ignore_errors=True)

    def _disconnect(self) -> None:
        if self._forwarder is not None:
            with self._forwarder:  # Leaving closes its pipes and waits for it.
                self._forwarder.terminate()
            self._forwarder = None
        master = self._sockets + "/master"
        if os.path.exists(master):
            with suppress(SiteError):
                self._call([*self._ssh, "-O", "exit", "--", self._host])
            with suppress(FileNotFoundError):
                os.unlink(master)

    def _words(self, script: str) -> list[str]:
        if not self._host:
            return ["bash", "-c", script]
        # ProxyCommand: if the shared connection is gone, fail instead of logging in.
        shared = ["-T", "-o", "ControlMaster=no", "-o", "ProxyCommand=false"]
        return [*self._ssh, *shared, "--", self._host, "bash -c " + shlex.quote(script)]

    def _call(self, words: Sequence[str], stdin: bytes = b"") -> str:
        try:
            done = subprocess.run(
                words,
                input=stdin,
                capture_output=True,
                timeout=COMMAND_S,
                start_new_session=True,
            )
        except subprocess.TimeoutExpired:
            raise Disconnected(f"{self.name} does not answer") from None
        if done.returncode:
            said = "; ".join(done.stderr.decode(errors="replace").strip().splitlines())
            is_ssh = self._host and done.returncode == SSH_FAILED
            error = Disconnected if is_ssh else SiteError
            raise error(said or f"exit {done.returncode}")
        return done.stdout.decode(errors="replace").strip()


def _keep_alive(forwarder: IO[bytes]) -> None:
    """Tell a forwarder that borrow is still here, for as long as its pipe is open."""
    with suppress(OSError, ValueError):
        while True:
            forwarder.write(b"\n")
            time.sleep(ALIVE_S)


def _archive(credential: bytes) -> bytes:
    """Pack the source that a pilot needs, and the credential. Never the cookie."""
    sources = [path for path in program.list_files() if path.endswith(".py")]
    files = {f"program/{p}": program.read(f"{program.FOLDER}/{p}") for p in sources}
    files["credential"] = credential + b"\n"
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode = len(data), 0o600
            archive.addfile(member, io.BytesIO(data))
    return packed.getvalue()
