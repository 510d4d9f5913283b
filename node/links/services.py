"""The stream services: everything that one node can ask of another over a stream.

A node offers a service by putting a handler into `Streams.handlers`, and uses one with
`Streams.open` or `Streams.ask`. The names travel in OPEN frames, so they cannot change.

A pilot, which runs on a machine that other people administer, takes no part in a
service unless its entry here says so. commands/borrow/guard.py enforces that.
"""

from __future__ import annotations

from enum import Enum, Flag
from typing import NewType, Union


class PilotAccess(Flag):
    """A pilot's part in a service."""

    NONE = 0
    SERVES = 1  # the home cluster may ask a pilot for it
    OPENS = 2  # a pilot may ask the home cluster for it


class Service(str, Enum):
    """A service: its name on the wire, and a pilot's part in it."""

    pilot: PilotAccess

    def __new__(cls, name: str, pilot: PilotAccess = PilotAccess.NONE) -> Service:
        """Make a member that is equal to its name on the wire."""
        service = str.__new__(cls, name)
        service._value_ = name
        service.pilot = pilot
        return service

    def __str__(self) -> str:
        """Return the name on the wire."""
        return str.__str__(self)

    # --- stored contents --------------------------------------------------------------

    # Send one content.
    CONTENT = "content", PilotAccess.SERVES | PilotAccess.OPENS
    # Send several small contents in one answer.
    SMALL = "small", PilotAccess.SERVES | PilotAccess.OPENS
    # On a ghost: store an input of a command that was typed on its machine.
    KEEP = "keep"
    # On a ghost: open a port, from which another ghost fetches a content directly.
    DIRECT_LINK = "detour"
    # On a comrade: fetch large outputs from a pilot, which will not keep them.
    HAND_OVER = "hand_over", PilotAccess.OPENS
    # On a ghost: list the contents that it no longer needs.
    IDLE = "idle", PilotAccess.SERVES
    # On a ghost: remove some of those contents.
    DISCARD = "discard", PilotAccess.SERVES
    # On a comrade: say to which of a ghost's contents the bound on kept copies applies.
    SURPLUS = "surplus", PilotAccess.OPENS

    # --- the inputs and results of tasks ----------------------------------------------

    # Run a function that reads the caller's files, and send its reply.
    INPUTS = "inputs"
    # The same for a generator of several replies.
    LONG_INPUTS = "long_inputs"
    # Say which of some requirements this machine meets.
    LOOK_UP = "look_up", PilotAccess.SERVES
    # On a comrade: list the results of earlier tasks that a task receives.
    CHAIN = "chain", PilotAccess.OPENS
    # On a comrade: note that one of those results is lost.
    CHAIN_LOST = "chain_lost"
    # Answer a worker's request for the files of a job that was added here.
    VIEW = "view"
    # Send chunks of a caller's files that this node has fetched.
    CHUNKS = "chunks"
    # Place a task's results in a user's directory.
    DELIVER = "deliver"
    # Capture or accept what a pool's warm worker has written so far.
    INTERIM = "interim"
    # Remove the replaced versions of a user's files that no task can see any more.
    KEPT = "kept"
    # Send a running task's directory as a tar stream.
    COLLECT = "collect"
    # Unpack a tar stream into a user's directory.
    RECEIVE = "receive"

    # --- the outputs of tasks ---------------------------------------------------------

    # Send a piece of a running task's output.
    LIVE = "live", PilotAccess.SERVES
    # Send a piece of a finished task's output.
    PIECE = "piece"
    # On a comrade: list the tasks whose outputs its commands have yet to print.
    UNREAD = "unread"
    # On a comrade: say which of some tasks have ended.
    ENDED = "ended"

    # --- notifications ----------------------------------------------------------------

    # Keep a --notify command that was typed on this machine.
    NOTICE = "notice"
    # Report how such a command has ended.
    NOTIFIED = "notified"
    # On a comrade: report how a job has ended, once it has.
    JOB_END = "job_end"
    # On a comrade: list the jobs that it is being asked about.
    WATCHED = "watched"

    # --- the state of a node ----------------------------------------------------------

    # On a comrade: list the nodes of the cluster.
    NODES = "nodes"
    # On a comrade: say from which address the asking comrade's link comes.
    ORIGIN = "origin"
    # On a comrade: dial some addresses once, and say how each dial has ended.
    DIAL = "dial"
    # Report problems, for leoronic_doctor.
    HEALTH = "health", PilotAccess.SERVES
    # Report the settings in force.
    CONFIG = "config"
    # Report the machine's load.
    USAGE = "usage", PilotAccess.SERVES
    # Report the memory that each running task uses.
    MEMORY = "memory", PilotAccess.SERVES
    # List the recent downloads.
    TRANSFERS = "transfers", PilotAccess.SERVES
    # Report the rank of the newest cookie, once that is saved.
    COOKIE = "cookie"

    # --- orders -----------------------------------------------------------------------

    # Stop or resume taking new tasks.
    DRAIN = "drain", PilotAccess.SERVES
    # Pause or resume the node.
    PAUSE = "pause", PilotAccess.SERVES
    # Stop the node.
    STOP = "stop", PilotAccess.SERVES
    # Drain the node, requeue its runs, and say whether it has passed everything on.
    RETIRE = "retire"
    # On a comrade: stop listing and dialling some nodes that are gone for good.
    FORGET = "forget"
    # Carry out one step of `leoronic update`.
    UPDATE = "update"

    # --- commands typed on a ghost's machine ------------------------------------------

    # On a comrade: carry out such a command.
    CALL = "call"
    # On a comrade: have the commands of a ghost that is about to restart attach again.
    RELEASE_CALLS = "release_calls"


# The only services whose names are made at run time. Pilots take no part in them.
PoolService = NewType("PoolService", str)
ServiceName = Union[Service, PoolService]


def pool_service(task: str) -> PoolService:
    """Return the service that joins a pool to the warm worker that runs as a task."""
    return PoolService("pool " + task)


def with_access(access: PilotAccess) -> tuple[Service, ...]:
    """Return the services in which a pilot has this part."""
    return tuple(service for service in Service if service.pilot & access)
