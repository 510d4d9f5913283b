"""What a node and its runs hand to its views."""

from __future__ import annotations

from node.config.node_settings import Settings
from node.links.streams import Streams
from node.loop import Loop
from node.transfer.fetching import Transfers
from node.view.file_source import SourceSite
from node.view.job_outlook import JobOutlook
from node.view.view_servers import ViewServers
from node.workspace.workspace_slots import WorkspaceSlots
from records.compat import NamedTuple
from records.record import Content, Record


class Success(NamedTuple):
    """A run that has needed more programs than the trace of its grant had."""

    record: Record
    run: str
    trace: Content | None
    has_data: bool  # that this trace lacks too


class ViewParts(NamedTuple):
    """The parts of a node that its views use."""

    config: Settings
    loop: Loop
    streams: Streams
    transfers: Transfers
    slots: WorkspaceSlots
    site: SourceSite
    lasting_id: str
    servers: ViewServers
    outlook: JobOutlook
