"""The contents of finished tasks that the limit on kept copies does not apply to.

Pure (D6). These are originals, not copies: outputs, and results that have not been
delivered, including those of deleted tasks. The inputs of failed tasks stay too.
"""

from __future__ import annotations

from collections import Counter

from records.digests import is_in_place
from records.record import SMALL_BYTES, UNFINISHED, Content, Record, State


class UnboundedContents:
    """An index of large outputs, undelivered results, and inputs of failed tasks."""

    def __init__(self) -> None:
        self.uses: Counter[str] = Counter()  # by digest
        self._by_task: dict[str, list[str]] = {}

    def on_change(self, record: Record, new: State | None) -> None:
        """Follow one change of the queue."""
        for digest in self._by_task.pop(record.key, ()):
            self.uses[digest] -= 1
            if not self.uses[digest]:
                del self.uses[digest]
        digests = [] if new is None else _digests_of(record)
        if digests:
            self._by_task[record.key] = digests
            self.uses.update(digests)


def _digests_of(record: Record) -> list[str]:
    contents: list[Content] = []
    for key, run in record.runs.items():
        contents += filter(None, (run.detail.get("out"), run.detail.get("err")))
        if "left" in run.detail and not record.brought:
            if record.state in UNFINISHED or key == record.telling_run():
                contents += run.results
    if record.state is State.FAILED:  # A retry may have no other source for them.
        copies = (file for file in record.needs.files if not is_in_place(file.digest))
        contents += (Content(file.size, file.digest) for file in copies)
    return [digest for size, digest in contents if size > SMALL_BYTES]
