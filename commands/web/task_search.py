"""The page's search for tasks, which asks the same question every second.

Only what is fixed at a task's add is searched. So an answer holds until a task is added
or removed, and is kept that long.
"""

from __future__ import annotations

from commands.following import lookup
from commands.port.call import Call
from records.encoding import string_field
from records.record import Label

KEPT_MAX = 4  # answers

_kept: dict[tuple[str, str, str, int, int], list[str]] = {}


async def search(call: Call, label: str, text: str) -> list[str]:
    """Return the keys of the tasks whose job, value, command or id has a text.

    With a label, they are that job's newest tries, in the order of its values.
    Otherwise they are all tasks, newest first.
    """
    queue = call.core.queue
    wanted = text.strip().casefold()
    question = call.core.me.writer, label, wanted, queue.lamport, len(queue.records)
    if question not in _kept:
        if label:
            tries = lookup.listing(call).add_keys(queue.labels[label]).by_age()
            keys = lookup.newest_tries(call, tries.keys).keys
        else:
            keys = queue.records.by_age()[::-1]
        _kept[question] = await _matching(call, keys, wanted) if wanted else keys
        if len(_kept) > KEPT_MAX:
            del _kept[next(iter(_kept))]
    return list(filter(queue.records.__contains__, _kept[question]))


async def _matching(call: Call, keys: list[str], wanted: str) -> list[str]:
    records = call.core.queue.records
    found = []
    for key in filter(records.__contains__, keys):
        text = records.text(key)  # Unpacking the record would take ten times as long.
        job = Label(string_field(text, "label")).name
        title = f"{job}[{string_field(text, 'val')}]" if job else ""
        own_id = string_field(text, "id")
        fields = f"{title}\n{string_field(text, 'c')}\n{own_id}"
        if wanted in fields.casefold() or (not own_id and key.startswith(wanted)):
            found.append(key)
        await call.checkpoint()
    return found
