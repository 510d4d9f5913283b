"""Whether tasks mention a secret variable. Blocks, so it runs in a thread.

No observer can tell which variables a program reads, so the name is searched for as a
word. A false hit only keeps the job on the caller's machine.
"""

from __future__ import annotations

import hmac
import os
import re
import stat
from contextlib import suppress
from itertools import chain
from typing import Container, Iterable, Iterator

from commands.port.remote_work import SiteUnreachable
from commands.software.survey import HASH_CHARS, Survey
from node.contents.filesystem import keeping_atime
from node.store.home_variables import LOST, HomeVariables
from node.view.caller.indexing import signing_key

TEXT_BYTES_MAX = 256 << 10  # of a file that is searched
HEAD_BYTES = 1024  # A file with a NUL among these is no text.
_FUNCTION = re.compile("^BASH_FUNC_|%%$")  # around the name of an exported function


def with_secrets(
    survey: Survey,
    state: str,
    given: Container[str],
    texts: Iterable[str],
    paths: Iterable[str],
) -> Survey:
    """Add the secrets that some texts or files mention, unless --env has `given` them.

    Their values count like those of other variables, in a signed form.
    """
    submitter = survey.submitter
    staying = HomeVariables(state).read(submitter.staying)
    if staying is None:
        raise SiteUnreachable(LOST)
    names = (name for name in staying.secrets if name not in given)
    words = {os.fsencode(_FUNCTION.sub("", name)): name for name in names}
    found: set[str] = set()
    encoded = (text.encode("utf-8", "replace") for text in texts)
    for text in chain(encoded, small_texts(paths)) if words else ():
        for word in [word for word in words if word in text]:
            if re.search(rb"(?<!\w)%s(?!\w)" % re.escape(word), text):
                found.add(words.pop(word))
    if not found:
        return survey
    read = submitter.variables_read, [(n, staying.values[n]) for n in sorted(found)]
    signed = hmac.new(signing_key(state), ascii(read).encode(), "sha256").hexdigest()
    return survey._replace(
        submitter=submitter._replace(variables_read=signed[:HASH_CHARS]),
        secrets=sorted(found),
    )


def small_texts(paths: Iterable[str]) -> Iterator[bytes]:
    """Yield the contents of those of some files that are small texts."""
    for path in paths:
        with suppress(OSError):
            status = os.stat(path)
            if stat.S_ISREG(status.st_mode) and 0 < status.st_size <= TEXT_BYTES_MAX:
                with open(path, "rb", 0, opener=keeping_atime) as file:
                    head = file.read(HEAD_BYTES)
                    if b"\0" not in head:
                        yield head + file.read(TEXT_BYTES_MAX)
