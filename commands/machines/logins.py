"""For `join --fix` and `doctor`: which machines need a fix, and how to log in."""

from __future__ import annotations

from commands.machines.nodes import KnownNode, runs_from_image
from node.view import abilities
from records.node_properties import is_managed


class LoginNode(KnownNode, total=False):
    """A node of `known_nodes`, with its account."""

    user: str


def lacks_views(node: KnownNode) -> bool:
    """Return whether one of the cluster's own nodes has no views, not by choice."""
    why = node.get("no_view")
    return bool(why and why != abilities.IS_OFF and is_managed(node["tags"]))


def takes_join(node: KnownNode, here: str) -> bool:
    """Return whether `join --fix`, typed at the address `here`, is meant for a node."""
    has_login = not (runs_from_image(node) or node.get("behind_nat"))
    return has_login and node["address"] != here and node["state"] != "lost"


def login_of(node: LoginNode) -> str:
    """Return a node's account as ssh takes it."""
    user = node.get("user")
    return f"{user}@{node['address']}" if user else node["address"]
