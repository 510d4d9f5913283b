"""What a slot needs to seal a copy; see node/view/seal/."""

from __future__ import annotations

import json
import os

from leoronic.shared.remote_mounts import RemoteMounts
from node import program
from node.running.interfaces import GrantedRun, Sealing
from node.view.seal.path_rules import SealPlan
from node.view.worker.known_jobs import KnownJob
from records.ways import Way, way_of

# Each imports only those before it.
MODULES = program.modules_of(
    "node/kernel/namespaces.py",
    "node/kernel/rename_filter.py",
    "node/workspace/cache_names.py",
    "node/view/places.py",
    "node/kernel/call_filter.py",
    "node/kernel/process_memory.py",
    "node/kernel/write_log.py",
    "node/view/seal/own_processes.py",
    "node/view/seal/interruptions.py",
    "node/view/seal/path_rules.py",
    "node/view/seal/call_rules.py",
    "node/view/seal/seal_listener.py",
)


def sealing_for(
    copy: GrantedRun, job: KnownJob, state: str, sets_tmpdir: bool
) -> Sealing:
    """In a thread: return the seal for a copy of one of a job's tasks."""
    scope = job.index.scope
    submitter = copy.record.needs.submitter
    originals = copy.record.rivals(copy.key)
    plan = SealPlan(
        directory=scope.directory,
        home=scope.home,
        state=os.path.realpath(state),
        since_ns=submitter.listed_us * 1000 if submitter else 0,
        named=scope.named,
        written=scope.written,
        programs=[*scope.prefixes, program.FOLDER],
        remote=list(RemoteMounts().points),
        drops_caches=all(way_of(run.detail) is Way.FULL for run in originals),
        sets_tmpdir=sets_tmpdir,
    )
    return Sealing(MODULES, json.dumps(plan))
