"""For `join` and `leave`: their arguments, and a visit to a machine over ssh.

A visit is one connection, so a password is asked for only once. It carries this version
of the program and a plan, and runs the command's other half from a temporary folder.
"""

from __future__ import annotations

import getopt
import json
import os
import shlex
import shutil
import time
from contextlib import closing, contextmanager
from typing import Iterator, Mapping, Sequence

from commands.port.errors import Refused, UsageError
from commands.setup import client, meeting, ssh
from commands.setup.remote_home import (
    DIAL_ME,
    DIAL_ME_S,
    PLACE,
    PLAN_NAME,
    STEP,
    UNMET,
    Invitation,
)
from commands.setup.step_line import StepLine
from node import program
from node.terminal import say
from records.compat import NamedTuple

CONNECT_S = 15
WORK_S = 900.0  # to copy the program to a slow machine and start it
# The rest of the input is for the program, so tar must not read beyond the archive.
REMOTE_SCRIPT = """unset -f mktemp head tar bash rm; folder=$(mktemp -d) || exit
trap 'rm -rf -- "$folder"' EXIT
head -c {size} | tar -xzmf - -C "$folder" && bash "$folder/leoronic" {option}"""


class HostRequest(NamedTuple):
    """The arguments of a command."""

    options: list[tuple[str, str]]
    hosts: list[str]
    ssh_options: list[str]

    def has(self, option: str) -> bool:
        """Return whether an option was given."""
        return option in dict(self.options)

    def ssh_to(self, host: str, terminal: str = "-T") -> list[str]:
        """Return the command up to the host."""
        options = [*self.ssh_options, *ssh.overrides(host, self.ssh_options), terminal]
        return ["ssh", *options, "-o", f"ConnectTimeout={CONNECT_S}", "--", host]

    def advice(self, *words: str) -> str:
        """Return a command with these words and the same options for ssh."""
        rest = ["--", *self.ssh_options] if self.ssh_options else []
        return " ".join(map(shlex.quote, [*words, *rest]))


def parse(arguments: Sequence[str], names: list[str], usage: str) -> HostRequest:
    """Read the long options with these names, hosts, and words for ssh after --."""
    words = [*arguments, "--"]
    end = words.index("--")
    try:
        options, hosts = getopt.gnu_getopt(words[:end], "", names)
    except getopt.GetoptError as error:
        raise UsageError(f"{error}. Usage: {usage}") from None
    finds_hosts = dict(options).keys() == {"--fix"}
    if not (hosts or finds_hosts) or not all(hosts):
        raise UsageError(f"name at least one machine. Usage: {usage}")
    return HostRequest(options, hosts, words[end + 1 : -1])


def invite() -> tuple[Invitation, bytes]:
    """Return how other machines find this cluster, and its cookie."""
    if not shutil.which("ssh"):
        raise Refused("ssh is not installed. On Debian: apt install openssh-client")
    config = client.running_settings()
    peers = [n["address"] for n in client.present_nodes() if n["role"] == "comrade"]
    peers = json.loads(client.ask("dialable")) or peers
    port = config["LEORONIC_PORT"]
    discovery = config["LEORONIC_DISCOVERY"]
    cookie = program.read(config["LEORONIC_COOKIE_FILE"])
    return Invitation(port, discovery, peers, ssh.MARK), cookie


def pack(
    invitation: Invitation, plan: Mapping[str, object], files: Mapping[str, bytes]
) -> bytes:
    """Return what a visit carries."""
    plan_file = {PLAN_NAME: json.dumps([invitation, plan]).encode()}
    return program.archive(extra={**files, **plan_file})


class SshVisit:
    """The other half of a command, while it runs on a machine."""

    def __init__(
        self, request: HostRequest, host: str, option: str, archive: bytes
    ) -> None:
        script = REMOTE_SCRIPT.format(size=len(archive), option=option)
        self._check = " ".join(map(shlex.quote, ["ssh", *request.ssh_options, host]))
        self._archive = archive
        self._first = ssh.Answer("", "", "")
        self._host = host
        self._ssh_options = request.ssh_options
        self._there: meeting.NetworkPosition | None = None
        self._failures: list[meeting.FailedDial] = []  # of the latest attempt
        self._dialled_at = time.monotonic()
        self.progress = StepLine(host)
        self.session = ssh.SshSession(
            request.ssh_to(host), script, self.progress.errors
        )

    def answer(self, kind: str) -> str:
        """Return its next answer, which is JSON. Raise Refused if it has failed."""
        try:
            if not self._first.kind:
                self._first = self.session.begin(self._archive)
                self.progress.step = "sending the program"
            answer = self.session.receive(WORK_S)
            while answer.kind in (STEP, PLACE, DIAL_ME, UNMET):
                self._note(answer)
                answer = self.session.receive(WORK_S)
        except TimeoutError:
            raise Refused("it does not answer") from None
        if answer.kind == kind:
            return answer.text
        if answer.text:
            raise Refused("see the message above")
        if self.session.close() == ssh.SSH_FAILED or self._first.kind == ssh.BEGIN:
            raise Refused(f"ssh failed. Check that this works: {self._check}")
        raise Refused(ssh.not_run(self._first.said))

    def _note(self, answer: ssh.Answer) -> None:
        """Act on an answer that may come at any time."""
        if answer.kind == STEP:
            self.progress.step = json.loads(answer.text)
            return
        self._there = meeting.NetworkPosition(*json.loads(answer.text))
        if answer.kind == UNMET:
            raise Refused(meeting.explain(self._there, self._failures))
        if answer.kind == DIAL_ME:
            self.dial()

    def dial(self) -> None:
        """Have this machine's comrade dial that one, unless it has only just tried."""
        if self._there and time.monotonic() > self._dialled_at + DIAL_ME_S:
            options = ssh.configuration(self._host, self._ssh_options)
            self._failures = meeting.dial(self._there, options.get("hostname", ""))
            self._dialled_at = time.monotonic()


@contextmanager
def visiting(
    request: HostRequest, host: str, option: str, archive: bytes
) -> Iterator[SshVisit]:
    """Run the launcher with an option on a machine, for the duration of a block."""
    if os.isatty(2):  # A whole line, because ssh may ask something below it.
        say(f"connecting to {host}")
    visit = SshVisit(request, host, option, archive)
    try:
        with closing(visit.progress), closing(visit.session):
            yield visit
    except SystemExit:  # a signal
        say(f"interrupted at {host}. To finish, repeat this command")
        raise
