"""What a node learns from the modules that a pool's worker has loaded."""

import json
import os
import subprocess
from types import SimpleNamespace

from commands.pool.pool_programs import usage_of_pool
from leoronic.shared.handover import LOADED
from node.contents.content_store import ContentStore
from node.view.packs.library import PackLibrary


def test_a_worker_that_is_ending_does_not_fail_the_add(tmp_path):
    site = SimpleNamespace(state=str(tmp_path), contents=ContentStore(str(tmp_path)))
    module = os.path.realpath(json.__file__)
    with subprocess.Popen(["true"]) as worker:
        os.waitid(os.P_PID, worker.pid, os.WEXITED | os.WNOWAIT)
        # Its links in /proc still exist, but can no longer be read.
        modules = [f"/proc/{worker.pid}/cwd/leoronic/calls.pyc", module]
        loaded = {"session": worker.pid, "modules": modules}
        (tmp_path / LOADED).write_text(json.dumps(loaded))
        key = usage_of_pool(site, str(tmp_path))
    footprint, _ = PackLibrary(site.state, site.contents).recall(key)
    assert list(footprint.files) == [module]
