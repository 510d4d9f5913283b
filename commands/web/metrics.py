"""The cluster's figures in Prometheus' text format."""

from __future__ import annotations

import re
from typing import Mapping, Sequence

CONTENT_TYPE = "text/plain; version=0.0.4"
NODE_GAUGES = {
    "cores": "Cores that the node offers to tasks.",
    "cores_free": "Cores that no task is using.",
    "memory_free": "Bytes of memory available to tasks.",
    "disk_free": "Bytes of disk available to tasks.",
    "running": "Tasks running on the node.",
}


def render(counts: Mapping[str, int], nodes: Sequence[Mapping[str, object]]) -> str:
    """Format the number of tasks in each state, and the rows of `nodes --json`."""
    lines = _heading("leoronic_tasks", "Tasks in the queue, by state.")
    for state, count in counts.items():
        lines.append(f'leoronic_tasks{{state="{state}"}} {count}')
    for field, meaning in NODE_GAUGES.items():
        gauge = "leoronic_node_" + field
        lines += _heading(gauge, meaning)
        for node in nodes:
            name = re.sub(r'["\\\n]', "_", str(node["name"]))
            labels = f'node="{name}",state="{node["state"]}"'
            lines.append(f"{gauge}{{{labels}}} {node[field]}")
    return "\n".join(lines) + "\n"


def _heading(gauge: str, meaning: str) -> list[str]:
    return [f"# HELP {gauge} {meaning}", f"# TYPE {gauge} gauge"]
