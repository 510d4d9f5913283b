"""leoronic_release: let waiting tasks do without their caller's programs."""

from __future__ import annotations

from commands.following import lookup
from commands.port.call import ANY_NUMBER, Call
from commands.port.errors import Refused
from commands.port.wording import counted, listed


async def release(call: Call) -> None:
    """leoronic_release ID|NAME...: let tasks use the other machines' own programs.

    A task uses your programs, so it waits for a machine that can run them. After
    this, any machine that has programs of the same names takes it, as with
    --programs any, although their results may differ. Tasks that need your files
    still wait.
    """
    _, words = call.parse(1, ANY_NUMBER)
    keys: dict[str, None] = {}
    for word in words:
        keys.update(dict.fromkeys((await lookup.select(call, word)).keys))
    count = 0
    for key in keys:
        if lookup.is_open(call.core, key):
            call.core.release(key)
            count += 1
        await call.checkpoint()
    if not count:
        raise Refused(f"nothing was released: no task of {listed(words)} is unfinished")
    acked = await call.sync()
    if acked.error:
        raise Refused(
            f"they are released, but a restart may forget that: {acked.error}"
        )
    call.err(f"{counted(count)} may now use the other machines' own programs")
