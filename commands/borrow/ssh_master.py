"""The one ssh connection to a login node, and the errors of reaching a cluster.

The tunnel and the agent's session share it, so a password is typed once. Only `log_in`
authenticates: everything else fails if the connection has gone.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from typing import Sequence

from commands.setup import ssh

MASTER_OPTIONS = (
    *("-N", "-f", "-oControlMaster=yes"),  # It uses none of sshd's MaxSessions.
    "-oControlPersist=30",  # It ends by itself if borrow is killed.
    *("-oServerAliveInterval=5", "-oServerAliveCountMax=3", "-oConnectTimeout=20"),
)
NO_AGENT = "-oForwardAgent=no"  # The cluster must not use the user's keys.
DENIED = re.compile(rb"Permission denied \(|authentication failures|verification fail")
CONTROL_S = 30.0
POLL_S = 0.05


class SiteError(Exception):
    """Something failed on the cluster; the text says what."""


class Disconnected(SiteError):
    """The agent has gone, so a request may or may not have been carried out."""


class NoRoute(SiteError):
    """No login took place, so trying again does no harm."""


class SshMaster:
    """ssh's master process for one host."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._folder = tempfile.mkdtemp(prefix="leoronic-ssh-")
        self._socket = self._folder + "/master"
        self._ssh = ["ssh", "-S", self._socket.replace("%", "%%")]
        self._overrides: list[str] = []

    def log_in(self, may_ask: bool) -> None:
        """Open the connection. With `may_ask`, ssh may use the terminal."""
        if shutil.which("ssh") is None:
            raise SiteError("ssh is not installed here: apt install openssh-client")
        self.log_out()
        self._overrides = [NO_AGENT, *ssh.overrides(self._host)]
        options = [*MASTER_OPTIONS, *self._overrides]
        options += [] if may_ask else ["-oBatchMode=yes"]
        code, said = self._call_aloud([*self._ssh, *options, "--", self._host])
        if code and DENIED.search(said):
            raise SiteError(f"cannot connect to {self._host}: the login was refused")
        if code:
            raise NoRoute(f"cannot connect to {self._host}")

    def is_open(self) -> bool:
        """Return whether the master is running."""
        try:
            self._control("check")
        except SiteError:
            return False
        return True

    def session_command(self) -> list[str]:
        """Return the ssh command for a session, up to the host."""
        # ProxyCommand: if the shared connection is gone, fail instead of logging in.
        shared = ["-T", "-oControlMaster=no", "-oProxyCommand=false"]
        return [*self._ssh, *shared, *self._overrides, "--", self._host]

    def forward(self, port: int) -> int:
        """Return a loopback port of the login node that leads to this one here."""
        try:
            return int(self._control("forward", "-R", f"127.0.0.1:0:127.0.0.1:{port}"))
        except (SiteError, ValueError) as error:
            raise SiteError(
                f"{self._host} refuses a tunnel ({error}). Its sshd must allow ssh -R"
            ) from None

    def log_out(self) -> None:
        """End the connection, if there is one."""
        with suppress(SiteError):
            self._control("exit")
        with suppress(FileNotFoundError):
            os.unlink(self._socket)

    def close(self) -> None:
        """End the connection for good."""
        self.log_out()
        shutil.rmtree(self._folder, ignore_errors=True)

    def _control(self, *request: str) -> bytes:
        if not os.path.exists(self._socket):
            raise SiteError("the connection has closed")
        # With the user's configuration, ssh would request its forwardings too.
        words = [*self._ssh, "-F", os.devnull, "-O", *request, "--", self._host]
        try:
            done = subprocess.run(
                words,
                input=b"",
                capture_output=True,
                timeout=CONTROL_S,
                start_new_session=True,
            )
        except subprocess.TimeoutExpired:
            raise SiteError("it does not answer") from None
        if done.returncode:
            said = done.stderr.decode(errors="replace").strip().partition("\n")[0]
            raise SiteError(said.strip().rpartition(": ")[2])
        return done.stdout

    def _call_aloud(self, words: Sequence[str]) -> tuple[int, bytes]:
        """Run ssh; show its messages as they come, and return them with its code."""
        path = self._folder + "/messages"
        said = b""
        code = None
        with open(path, "wb") as sink, open(path, "rb") as source:
            null = subprocess.DEVNULL
            process = subprocess.Popen(words, stdin=null, stdout=null, stderr=sink)
            try:
                while code is None:
                    time.sleep(POLL_S)
                    code, new = process.poll(), source.read()
                    said += new
                    with suppress(OSError):
                        sys.stderr.buffer.write(new)
                        sys.stderr.buffer.flush()
            finally:
                process.terminate()
        return code, said
