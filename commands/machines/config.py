"""leoronic_config: show a node's settings."""

from __future__ import annotations

import json
import os
from itertools import chain

from commands.machines.nodes import WAIT_S, find_node
from commands.port.call import Call
from commands.port.errors import Refused
from commands.port.wording import quoted
from net import Fields
from node.config import node_settings, setting_slips
from node.kernel import resources
from node.links.services import Service
from records.node_properties import is_managed


async def config(call: Call) -> None:
    """leoronic_config [--node NODE] [--json]: show the settings of a running node.

    Each value is followed by its origin: environment, default or the machine.

    --node NODE   that node, instead of this machine's
    --json        a JSON list of objects with name, value, origin and meaning
    """
    options, _ = call.parse(0, 0, "json", "node=")
    if "node" in options:
        report = await _report_of(call, options["node"])
    else:
        report = await call.in_thread(settings_report, call.role.config)
    rows = [node_settings.SettingRow(*row) for row in report["rows"]]
    if "json" in options:
        await call.print_all([json.dumps([row._asdict() for row in rows]) + "\n"])
    else:
        for line in chain.from_iterable(map(node_settings.lines_of, rows)):
            call.line(line)
    for notice in report["notices"]:
        call.err(notice)


def settings_report(settings: node_settings.Settings) -> Fields:
    """In a thread: return this node's settings, and the notices about them."""
    cores, memory, _ = resources.measure()
    return {
        "rows": node_settings.describe(settings, cores, memory),
        "notices": setting_slips.notices(os.environ, settings.user_home),
    }


async def _report_of(call: Call, name: str) -> Fields:
    node_id = find_node(call.core, name)
    if not is_managed(call.core.members.facts_of(node_id)["tags"]):
        raise Refused(f"{quoted(name)} is borrowed, so it has no settings of its own")
    report = await call.role.streams.ask(node_id, Service.CONFIG, WAIT_S)
    if not report:
        raise Refused(f"{quoted(name)} does not answer. See: leoronic_nodes")
    return report
