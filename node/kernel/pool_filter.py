"""Observing the connections of a pool's task, in a view or in a copy.

Such a task has its own monitor of paths, which would not see a call that is held here.

The parent process of tasks gets this source from its node, with what it imports.
"""

from __future__ import annotations

from node.kernel.copy_filter import CopyQuestioner as OfAllCalls
from node.kernel.question_filter import CONNECTING


class PoolQuestioner(OfAllCalls):
    """Asks only about connections."""

    calls = CONNECTING
    starts = ()

    def take_writes(self) -> list[str]:
        """Return nothing, since the task itself tells its node."""
        return []


Questioner = CopyQuestioner = PoolQuestioner  # The parent process asks for either name.
