"""leoronic_web: start the page's server, which is a process of its own (server.py).

The file `web-metrics` (or `web-lan-metrics`) in the state directory holds the token for
Prometheus. While it exists, the server starts with the node and does not end when idle.
"""

from __future__ import annotations

import os
from contextlib import suppress

from commands.port.call import Call
from commands.port.errors import Refused
from node import command
from node.config.node_settings import Settings

# Every version of Prometheus accepts `bearer_token`; `authorization` needs 2.26.
SCRAPE_CONFIG = """\
scrape_configs:
  - job_name: leoronic
    bearer_token: "{token}"
    static_configs:
      - targets: ["{target}"]
"""


async def web(call: Call) -> None:
    """leoronic_web [--lan] [--metrics|--no-metrics]: show the cluster in a browser.

    Prints the page's address. By default only you, on this machine, can open it.

    --lan          let other machines that have the address look, but change nothing
    --metrics      serve /metrics from now on; print the lines for prometheus.yml
    --no-metrics   stop that, and revoke the token
    """
    options, _ = call.parse(0, 0, "lan", "metrics", "no-metrics")
    config = call.role.config
    is_lan = "lan" in options
    if "no-metrics" in options:
        if "metrics" in options:
            raise call.usage_error("--metrics and --no-metrics exclude each other")
        await call.in_thread(_revoke_tokens, config.home)
        return
    address = call.core.executor.offer["address"]
    addresses = await call.in_thread(_start_server, config, address, is_lan)
    if not addresses:
        raise Refused("the page did not start. Is there space for temporary files?")
    url, url_with_ticket = addresses
    if "metrics" in options:
        await _print_scrape_config(call, url.split("/")[2], is_lan)
        return
    if await _is_logged(call):
        call.err("the key is left out of the log. To see it, type the command again")
        url = url.partition("?")[0]
    call.line(url)
    if call.caller.can_ask and await call.caller.has_variable("leoronic__display"):
        call.put("B", url_with_ticket)


async def _print_scrape_config(call: Call, target: str, is_lan: bool) -> None:
    config = call.role.config
    token = await call.in_thread(_lasting_token, token_path(config.home, is_lan))
    if not target.endswith(f":{port_of(config, is_lan)}"):
        call.err(f"port {port_of(config, is_lan)} is taken, so this target may change")
    if await _is_logged(call):
        call.err("the token is left out of the log. To see it, type the command again")
    else:
        await call.print_all([SCRAPE_CONFIG.format(token=token, target=target)])


async def _is_logged(call: Call) -> bool:
    """Say whether the launcher's marked lines call, and print into this node's log."""
    if not call.caller.can_ask or os.isatty(1):
        return False
    pid = await call.caller.variable("BASHPID")
    stdout = await call.caller.variable("leoronic__stdout")
    return await call.in_thread(_is_marked_lines_with_our_stdout, pid, stdout)


def _is_marked_lines_with_our_stdout(pid: str | None, stdout: str | None) -> bool:
    try:
        with open(f"/proc/{pid}/cmdline", "rb") as file:
            is_marked = file.read().endswith(b"\0--marked-lines\0")
        return is_marked and stdout == os.readlink("/proc/self/fd/1")
    except OSError:
        return False


def token_path(home: str, is_lan: bool) -> str:
    """Return where the metrics token of a server is kept."""
    return os.path.join(home, "web-lan-metrics" if is_lan else "web-metrics")


def port_of(config: Settings, is_lan: bool) -> int:
    """Return the port that a server tries first."""
    has_local_metrics = os.path.exists(token_path(config.home, False))
    return config.port + (2 if is_lan and has_local_metrics else 1)


def resume_metrics(config: Settings, address: str) -> None:
    """Start the servers that were asked to serve metrics. This may block."""
    for is_lan in (False, True):
        if os.path.exists(token_path(config.home, is_lan)):
            _start_server(config, address, is_lan)


def _start_server(config: Settings, address: str, is_lan: bool) -> list[str]:
    """Start a server unless one is running. This may block.

    Returns its address with the key and one with a ticket, or nothing if it failed.
    """
    import subprocess
    import threading

    words = [config.home, str(port_of(config, is_lan)), address]
    if is_lan:
        words.append("--lan")
    server = subprocess.Popen(
        command("commands.web.server") + words,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    threading.Thread(target=server.wait, daemon=True).start()  # It leaves no zombie.
    assert server.stdout is not None
    with server.stdout:
        return server.stdout.readline().decode().split()


def _lasting_token(path: str) -> str:
    with open(path, "a+", encoding="ascii") as file:
        file.seek(0)
        token = file.read().strip()
        if not token:
            token = os.urandom(16).hex()
            file.write(token + "\n")
    return token


def _revoke_tokens(home: str) -> None:
    for is_lan in (False, True):
        with suppress(FileNotFoundError):
            os.unlink(token_path(home, is_lan))
