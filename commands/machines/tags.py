"""leoronic_add_tag, leoronic_del_tag and leoronic_get_tags."""

from __future__ import annotations

from commands.port.call import ANY_NUMBER, Call
from commands.port.errors import Refused, invalid_argument
from commands.port.wording import typed
from node.config import setting_slips

TAG_CHARS_MAX = 200


async def add_tag(call: Call) -> None:
    """leoronic_add_tag TAG...: give tags to this node, until it stops."""
    tags = _parse_tags(call)
    call.core.executor.tag(tags)
    meant = setting_slips.tags_meant(" ".join(tags))
    if meant:
        added = setting_slips.listed_tags(" ".join(tags))
        words = " ".join(map(typed, meant.split()))
        call.err(f"added {added}. You may mean: leoronic_add_tag {words}")
    await call.wait_for_room()  # The scheduler sees them in the next turn.


async def del_tag(call: Call) -> None:
    """leoronic_del_tag TAG...: remove tags from this node."""
    executor = call.core.executor
    tags = _parse_tags(call)
    unknown = [tag for tag in tags if tag not in executor.given_tags]
    executor.tag((), tags)
    await call.wait_for_room()
    if unknown:
        raise Refused(
            f"this node has no tag {' '.join(unknown)}. See: leoronic_get_tags"
        )


def _parse_tags(call: Call) -> list[str]:
    _, tags = call.parse(1, ANY_NUMBER)
    for tag in tags:
        if tag.split() != [tag] or not tag.isprintable() or len(tag) > TAG_CHARS_MAX:
            remedy = f"Write one word of at most {TAG_CHARS_MAX} characters"
            raise invalid_argument("TAG", tag, remedy)
    return tags


async def get_tags(call: Call) -> None:
    """leoronic_get_tags: print the tags that this node was given, one on each line.

    Its architecture, such as x86_64, is a tag too; leoronic_nodes shows it.
    """
    call.parse(0, 0)
    for tag in call.core.executor.given_tags:
        call.line(tag)
