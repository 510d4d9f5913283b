"""Taking a machine of the laboratory away, and reading its screen until then."""

import os
import pty
import signal
import subprocess
from contextlib import contextmanager, suppress


def send(pids, number):
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


@contextmanager
def frozen(pids):
    send(pids, signal.SIGSTOP)
    try:
        yield
    finally:
        send(pids, signal.SIGCONT)


@contextmanager
def switched_off(lan, machine):
    lan.cut_power(machine)
    try:
        yield
    finally:
        lan.plug(machine)
        machine.start()


@contextmanager
def at_a_prompt(machine, line, folder):
    """Type a line into an interactive bash, and yield the descriptor of its screen."""
    screen, terminal = pty.openpty()
    process = subprocess.Popen(
        ["setsid", "--ctty", *machine.prefix, "bash", "--norc", "--noediting", "-i"],
        cwd=str(folder),
        env={**machine.env, "TERM": "xterm", "HISTFILE": ""},
        **dict.fromkeys(["stdin", "stdout", "stderr"], terminal),
    )
    os.close(terminal)
    try:
        os.write(screen, f'source "{machine.program}/leoronic_utilities"\n'.encode())
        os.write(screen, line.encode() + b"\n")
        yield screen
    finally:
        os.close(screen)
        process.kill()
        process.wait()


@contextmanager
def on_a_terminal(machine, line, folder):
    """Start a line, and yield the descriptor from which its screen is read."""
    screen, terminal = pty.openpty()
    utilities = str(machine.program / "leoronic_utilities")
    process = subprocess.Popen(
        [*machine.prefix, "bash", "-c", 'source "$0"; ' + line, utilities],
        cwd=str(folder),
        env={**machine.env, "TERM": "xterm"},
        stdin=subprocess.DEVNULL,
        stdout=terminal,
        stderr=terminal,
    )
    os.close(terminal)
    try:
        yield screen
    finally:
        process.kill()
        process.wait()
        os.close(screen)
