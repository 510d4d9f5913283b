"""What a new machine needs to join this one's cluster, whether or not a node runs here.

Nothing is sent on the network.
"""

from __future__ import annotations

import json
import os
import sqlite3
from contextlib import closing
from pathlib import Path

from commands.port.errors import Unreachable
from commands.setup import client
from node import program
from node.config.node_settings import Settings, read_settings
from node.links import beacons
from node.state import database

TAG = "diskless"  # of the nodes that have booted from an image
SHARED = ("HOME", "ADDRESS", "PORT", "PEERS", "DISCOVERY", "COOKIE_FILE")


def cluster_settings() -> Settings:
    """Return the running node's settings, or else those that a start here would use.

    The peers include the comrades that this machine knows, and itself.
    """
    environ = dict(os.environ)
    try:
        rows = {r["name"]: r["value"] for r in client.ask_rows("config", "--json")}
        environ.update(
            {f"LEORONIC_{name}": rows[f"LEORONIC_{name}"] for name in SHARED}
        )
        nodes = client.present_nodes()
    except Unreachable:  # A ghost without a comrade has answered the first question.
        nodes = []
    settings = read_settings(environ, program.FOLDER)
    known = [
        n["address"] for n in nodes if n["role"] == "comrade" and TAG not in n["tags"]
    ]
    if not nodes:
        own = [settings.address] if settings.address else list(dict(beacons.networks()))
        known = [*own[:1], *_remembered_comrades(settings.home)]
    peers = dict.fromkeys([*known, *settings.peers])
    reachable = (p for p in peers if p != "localhost" and not p.startswith("127."))
    return settings._replace(peers=tuple(reachable))


def _remembered_comrades(home: str) -> list[str]:
    """This takes no lock and writes nothing, since a node may start at any moment."""
    uri = Path(home, "queue/db").as_uri() + "?mode=ro&immutable=1"
    try:
        with closing(sqlite3.connect(uri, uri=True)) as db:
            return list(json.loads(database.facts(db).get("members", "{}")).values())
    except (sqlite3.Error, ValueError):  # No comrade has run here.
        return []
