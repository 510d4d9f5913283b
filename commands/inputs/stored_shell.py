"""What is stored about the machine and the shell that added a task."""

from __future__ import annotations

from typing import Mapping

from commands.inputs import variables
from commands.port.call import Call
from commands.port.remote_work import SiteUnreachable
from commands.software.survey import Shell
from node.software import profile
from records.needs import File, Workspace
from records.record import Record
from records.submitter import GIVEN_NAME, VARIABLES_NAME


def node_with_files(call: Call, record: Record) -> str:
    """Return the node that has a task's directory; '' for this one."""
    core = call.core
    node = record.home.node
    caller = core.scheduler.caller_of(record)
    if caller and node not in core.members.present.values():
        node = caller.node_id  # A ghost has a new id after each start.
    return "" if node == core.me.node_id else node


def is_home_there(call: Call, record: Record) -> bool:
    """Return whether the machine with a task's directory is connected."""
    core, node = call.core, record.home.node
    is_present = core.local_node(node) or node in core.members.present.values()
    return bool(is_present or core.scheduler.caller_of(record))


async def given_variables(call: Call, record: Record) -> Mapping[str, str]:
    """Return the values of a task's --env. Raises SiteUnreachable."""
    file = record.needs.file(GIVEN_NAME)
    if file:
        return await _stored_values(call, file)
    env = (record.needs.workspace or Workspace()).env
    return dict(text.split("=", 1) for text in env)


async def stored_shell(call: Call, record: Record) -> Shell | None:
    """Return the shell that added a task. Raises SiteUnreachable."""
    submitter = record.needs.submitter
    file = record.needs.file(VARIABLES_NAME)
    if submitter is None:
        return None
    shell = Shell(staying=submitter.staying)
    if file is None:
        return shell
    values = await _stored_values(call, file)
    referred = variables.referred_by(record.command, values)
    return shell._replace(variables=values, referred=referred)


async def _stored_values(call: Call, file: File) -> Mapping[str, str]:
    path = await call.role.files.find(file.digest, file.size, "", True)
    try:
        if not isinstance(path, str):
            raise OSError
        return (await call.in_thread(profile.read_variables, path)).values
    except (OSError, ValueError):
        raise SiteUnreachable("its variables are no longer stored") from None
