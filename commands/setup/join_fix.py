"""`leoronic join --fix`: run commands as root on a machine, once the user has agreed.

What runs is exactly what was shown. sudo or su asks for its password on the terminal.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from contextlib import suppress
from typing import Sequence

from commands.machines import fixes
from commands.machines.fixes import Fix, NodeAccount
from commands.port.errors import Refused
from commands.setup import ssh
from commands.setup.join_remote import JoinReport
from commands.setup.visits import HostRequest
from node.terminal import harmless


def needed(report: JoinReport) -> tuple[Fix, Fix]:
    """Return a machine's fixes for views and for the start at boot."""
    node = report.node
    account = NodeAccount(node["system"], node["user"], node["launcher"])
    for_boot = fixes.for_boot(account) if report.lacks_linger else Fix()
    return fixes.for_views(node["no_view"], account), for_boot


def apply(request: HostRequest, host: str, report: JoinReport, restarts: bool) -> None:
    """Show the commands, ask, and run them. Raises Refused."""
    for_views, for_boot = needed(report)
    why = report.node["no_view"]
    scripts = [
        _as_root(f.commands, report) for f in (for_boot, for_views) if f.commands
    ]
    if not scripts:
        return
    reasons = ["to start at boot through systemd"] * bool(for_boot.commands)
    reasons += [f"because {why}"] * bool(for_views.commands)
    lines = [f"{host} needs this, {' and '.join(reasons)}:"]
    lines += ["    " + line for script in scripts for line in script.splitlines()]
    if restarts:
        lines.append("  Its node is then restarted, which requeues its tasks.")
    if not (report.has_sudo or report.node["user"] == "root"):
        lines.append(
            f"  {report.node['user']} cannot use sudo; su asks for root's password."
        )
    print("leoronic:", harmless("\n".join(lines)), file=sys.stderr)  # `say` may drop.
    if not _agrees(f"Run that on {host}? [y/N] "):
        raise Refused("nothing was run as root")
    is_terminal = os.isatty(0)
    command = request.ssh_to(host, "-t" if is_terminal else "-T")
    command.append(ssh.command_line(" || exit\n".join(f"{{ {s}\n}}" for s in scripts)))
    stdin = None if is_terminal else subprocess.DEVNULL
    if subprocess.call(command, stdin=stdin, stdout=sys.stderr):
        raise Refused("a command failed; see above")


def _as_root(commands: Sequence[str], report: JoinReport) -> str:
    if report.node["user"] == "root":
        return "\n".join(commands)
    if report.has_sudo:
        return "\n".join(fixes.with_sudo(commands))
    return "su -l root -c " + shlex.quote("\n".join(commands))


def _agrees(question: str) -> bool:
    """Read one line, and no more: the next may answer the next question."""
    print(question, end="", file=sys.stderr, flush=True)
    reply = b""
    with suppress(OSError):
        for byte in iter(lambda: os.read(0, 1), b""):
            reply += byte
            if byte == b"\n":
                break
    if not (os.isatty(0) and reply.endswith(b"\n")):
        print(file=sys.stderr)
    return reply.strip().lower() in (b"y", b"yes")
