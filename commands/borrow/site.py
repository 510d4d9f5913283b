"""The machine from which Slurm is called: a login node through ssh, or this one.

One session runs agent.py there for as long as borrow is connected, so login scripts and
--setup run once, and an sshd with `MaxSessions 1` is enough. The agent keeps a private
directory, on the file system that compute nodes share:

    made-by       the proof that this borrow made the directory, and may remove it
    program/      this version of Leoronic, without the cookie
    credential    what pilots prove to the gateway
    address       the host and port of the forwarder
    contents/     inputs that one pilot has fetched for all, with locks/
    JOB.log       what each pilot printed
"""

from __future__ import annotations

import base64
import io
import json
import shlex
import tarfile
import tempfile
from contextlib import suppress
from typing import IO, Sequence

from commands.borrow import setup
from commands.borrow.ssh_master import Disconnected, SiteError, SshMaster
from commands.setup import ssh
from node import program
from node.terminal import MESSAGE_MARK
from records.checks import Parser, T, flag, mapping, string

AGENT = program.FOLDER + "/commands/borrow/agent.py"
START = "LEORONIC_BORROW_START"  # the variable for the directory that --setup runs in
VARIABLES = (START, "SBATCH_CLUSTERS", "SLURM_CLUSTERS")  # that borrow needs to know
NO_PYTHON = "no-python"  # a kind of answer
STARTING_AGENT = """python3 -c {check} </dev/null || {{ {no_python}; exit 1; }}
exec python3 -I -c 'import sys; exec(sys.stdin.buffer.read({size}))' {mark}"""
PYTHON_CHECK = """import sqlite3, ssl, sys
if sys.version_info < (3, 7): sys.exit(1)
if not ssl.HAS_TLSv1_3: sys.exit("it has " + ssl.OPENSSL_VERSION)"""


class Site:
    """The connection to a cluster, and borrow's directory on it."""

    def __init__(self, host: str, setup: str, session: str) -> None:
        self.name = host or "this machine"
        self.directory = self.user = ""  # known once connected; the user is a number
        self.variables: dict[str, str] = {}
        self.may_have_files = False
        self._setup = setup
        self._folder_name = ".leoronic-borrow-" + session
        self._connection = SshMaster(host) if host else None
        self._session: ssh.SshSession | None = None
        self._requests = 0

    def connect(self, may_ask: bool = True) -> None:
        """Start the agent, after a new login only if the connection has gone."""
        self._end_session()
        connection = self._connection
        if connection is not None and connection.is_open():
            with suppress(SiteError):
                self._start_agent(connection.session_command())
                return
        if connection is not None:
            self._end_session()
            connection.log_in(may_ask)
        self._start_agent(connection.session_command() if connection else [])

    def is_connected(self) -> bool:
        """Return whether the agent, and with it the tunnel, is still there."""
        with suppress(TimeoutError):
            return self._session is not None and self._session.receive(0)[0] != ssh.END
        return True

    def install(self, credential: bytes) -> None:
        """Create the private directory, with the program and the pilots' credential."""
        self.may_have_files = True
        self._ask(repr, "install", base64.b64encode(_archive(credential)).decode())

    def open_tunnel(self, gateway_port: int) -> None:
        """Let connections to the login node reach the gateway on this machine."""
        connection = self._connection
        port = connection.forward(gateway_port) if connection else gateway_port
        self._ask(repr, "listen", port)

    def run(self, words: Sequence[str], stdin: str, unset: str) -> str:
        """Run a program without the variables that match `unset`; return its output."""
        return self._ask(str, "run", words, stdin, unset)

    def job_script(self, words: Sequence[str]) -> str:
        """Return a script that runs the user's --setup and then a program."""
        start = shlex.quote(self.variables.get(START, "."))
        then = "exec " + " ".join(map(shlex.quote, words))
        return f"#!/bin/bash\n{setup.with_setup(self._setup, start, then)}\n"

    def last_words(self, job: str) -> str:
        """Return why a pilot ended, from its log."""
        log = self._ask(string, "log", job)
        reader = ssh.AnswerReader()
        reader.feed(log.encode())
        reader.finish()
        failure = setup.failure(reader.answers)
        if failure:
            return f"{failure} (--setup failed)"
        # A site's epilog may have added its own lines.
        own = [line for line in log.splitlines() if line.startswith(MESSAGE_MARK)]
        if own:
            return own[-1][len(MESSAGE_MARK) :]
        return reader.answers[-1].said or "it left no log"

    def remove_directory(self) -> bool:
        """Remove the directory if this borrow made it. Return whether it is gone."""
        return self._ask(flag, "remove")

    def close(self) -> None:
        """End the agent, the tunnel and the connection."""
        self._end_session()
        if self._connection is not None:
            self._connection.close()

    def _end_session(self) -> None:
        session = self._session
        self._session = None
        if session is not None:
            session.close()

    def _start_agent(self, command: Sequence[str]) -> None:
        source = program.read(AGENT)
        then = STARTING_AGENT.format(
            check=shlex.quote(PYTHON_CHECK),
            no_python=ssh.answering(NO_PYTHON),
            size=len(source),
            mark=ssh.MARK,
        )
        script = (
            f"exec 2>&1; export {START}=$PWD "
            f"LEORONIC_BORROW_DIRECTORY=~/{self._folder_name}\n"
        ) + setup.with_setup(self._setup, f'"${START}"', then)
        with tempfile.TemporaryFile() as errors:
            self._session = ssh.SshSession(command, script, errors)
            try:
                first = self._session.begin(source)
            except TimeoutError:
                raise self._silence() from None
            if first.kind != ssh.BEGIN:
                self._end_session()
                raise SiteError(f"{self.name}: {_why_not_run(first.said, errors)}")
        found = self._ask(mapping, "describe", VARIABLES)
        self.variables = {name: str(value) for name, value in found.items()}
        self.directory = self.variables.pop("directory")
        self.user = self.variables.pop("user")

    def _ask(self, parse: Parser[T], method: str, *arguments: object) -> T:
        """Call a method of the agent, and return its result."""
        if self._session is None:
            raise Disconnected("the connection has closed")
        self._requests += 1
        request = json.dumps([self._requests, method, *arguments])
        self._session.send(request.encode() + b"\n")
        others: list[ssh.Answer] = []
        try:
            while not others or others[-1].kind != ssh.END:
                answer = self._session.receive()
                if answer.kind != "result":
                    others = [*others[-2:], answer]
                    continue
                number, error, result = json.loads(answer.text)
                if number == self._requests:  # Ctrl-C may have interrupted another.
                    if error:
                        raise SiteError(error)
                    return parse(result)
        except TimeoutError:
            raise self._silence() from None
        except (TypeError, ValueError):
            self._end_session()
            raise Disconnected(f"an answer from {self.name} was damaged") from None
        self._end_session()
        raise self._why_ended(others)

    def _silence(self) -> Disconnected:
        self._end_session()
        return Disconnected(f"{self.name} does not answer")

    def _why_ended(self, answers: Sequence[ssh.Answer]) -> SiteError:
        failure = setup.failure(answers)
        if failure:
            return SiteError(f"--setup failed on {self.name}: {failure}")
        for kind, _, said in answers:
            if kind == NO_PYTHON:
                return SiteError(
                    f"{self.name} needs python3, version 3.7 or newer, with sqlite3 "
                    f"and ssl for TLS 1.3 ({said or 'it is older'}). "
                    "Try: --setup 'module load python'"
                )
        return Disconnected(answers[-1].said or "the connection has closed")


def _why_not_run(printed: str, errors: IO[bytes]) -> str:
    errors.seek(0)
    reader = ssh.AnswerReader()
    reader.feed(errors.read())
    reader.finish()
    said = reader.answers[-1].said
    if "Session open refused" in said:  # ssh's other lines are about its fallback.
        return "its sshd allows no session; see MaxSessions in its configuration"
    return ssh.not_run("; ".join(filter(None, [printed, said])))


def _archive(credential: bytes) -> bytes:
    """Pack the source that a pilot needs, and the credential. Never the cookie."""
    sources = [path for path in program.list_files() if path.endswith(".py")]
    files = {f"program/{p}": program.read(f"{program.FOLDER}/{p}") for p in sources}
    files["credential"] = credential + b"\n"
    packed = io.BytesIO()
    with tarfile.open(
        fileobj=packed, mode="w:gz", compresslevel=program.GZIP_LEVEL
    ) as archive:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))
    return packed.getvalue()
