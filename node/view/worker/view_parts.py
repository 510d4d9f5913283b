"""What a node and its runs hand to its views."""

from __future__ import annotations

from node.config.node_settings import Settings
from node.links.streams import Streams
from node.loop import Loop
from node.transfer.fetching import Transfers
from node.view.caller.file_source import SourceSite
from node.view.caller.job_queries import JobQueries
from node.view.worker.view_servers import ViewServers
from node.workspace.reusable_workspaces import ReusableWorkspaces
from records.compat import NamedTuple
from records.record import Content, Record


class UntracedRun(NamedTuple):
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
    slots: ReusableWorkspaces
    site: SourceSite
    lasting_id: str
    servers: ViewServers
    queries: JobQueries
