"""leoronic_web: start the page's server, which is a process of its own (server.py).

The file `web-metrics` (or `web-lan-metrics`) in the state directory holds the token for
Prometheus. While it exists, the server starts with the node and does not end when idle.
"""

from __future__ import annotations

import os
from contextlib import suppress

from commands.call import Call
from commands.errors import Refused
from node import command
from node.settings import Settings

SCRAPE_CONFIG = """\
scrape_configs:
  - job_name: leoronic
    authorization:
      credentials: "{token}"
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
    config, is_lan = call.role.config, "lan" in options
    if "no-metrics" in options:
        if "metrics" in options:
            raise call.usage_error("--metrics and --no-metrics exclude each other")
        await call.in_thread(_revoke_tokens, config.home)
        return
    address = call.core.executor.offer["address"]
    url = await call.in_thread(_start_server, config, address, is_lan)
    if not url:
        raise Refused("the page did not start. Is there space for temporary files?")
    if "metrics" not in options:
        call.line(url)
        return
    token = await call.in_thread(_lasting_token, token_path(config.home, is_lan))
    target = url.split("/")[2]
    if not target.endswith(f":{port_of(config, is_lan)}"):
        call.err(f"port {port_of(config, is_lan)} is taken, so this target may change")
    await call.print_all([SCRAPE_CONFIG.format(token=token, target=target)])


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


def _start_server(config: Settings, address: str, is_lan: bool) -> str:
    """Start a server unless one is running, and return its address. This may block."""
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
        return server.stdout.readline().decode().strip()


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
