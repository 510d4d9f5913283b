"""When memory is short, the node ends its largest task. vm/ has a real shortage."""

import sys

from node.kernel import resources
from node.running import memory_guard
from records.ended import OUT_OF_MEMORY
from tests.support.fakes.sandbox_box import box  # noqa: F401

HOG = (
    "import time; a = b'x' * (80 << 20); open('big', 'w').write('1\\n'); time.sleep(99)"
)


def test_the_largest_task_ends_once_memory_and_swap_are_gone(box, monkeypatch):  # noqa: F811
    looks, swap = [], [1 << 30]
    monkeypatch.setattr(memory_guard, "LOOK_MOST_S", 0.05)
    monkeypatch.setattr(
        resources, "spare_memory", lambda: looks.append(1) or (0, swap[0])
    )
    small = box.start("until [ -e over ]; do sleep 0.05; done")
    large = box.start(f'"{sys.executable}" -c "{HOG}" | cat')
    box.wait_for("big")
    looks.clear()
    box.until(lambda: len(looks) > 2)
    assert not box.ends
    swap[0] = 0
    box.until(lambda: large in box.ends)
    assert (box.ends[large].exit, box.ends[large].cause) == (137, OUT_OF_MEMORY)
    (box.work / "over").touch()
    box.until(lambda: small in box.ends)
    assert box.ends[small].exit == 0
