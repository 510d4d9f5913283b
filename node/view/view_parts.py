"""What a node hands to its views."""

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
