"""Reading a time by the clock and the time zone of the caller's machine."""

from __future__ import annotations

import re
import time
from typing import Mapping

from commands.port import remote_work
from commands.port.errors import invalid_argument
from records.units import DURATION_S_MAX

REMEDY = 'Write 22:00, "2027-01-05 8:00" or +2h'
_DAY = r"[0-9]{4}-[0-9]{1,2}-[0-9]{1,2}"
_TIME = r"[0-9]{1,2}:[0-5][0-9](?::[0-5][0-9])?"


def seconds_until(
    site: remote_work.WorkSite, request: Mapping[str, str | None]
) -> float:
    """Return how long it is until a date, or until a time of day next comes."""
    import subprocess

    text = request["text"] or ""
    zone = request["zone"]
    environ = {name: value for name, value in site.environ.items() if name != "TZ"}
    if zone is not None:
        environ["TZ"] = zone

    def until(words: str) -> float:
        # Python can use another zone only by changing it for the whole process.
        command = ["date", "-d", words, "+%s"]
        answer = subprocess.run(command, env=environ, capture_output=True, check=False)
        if not answer.stdout or int(answer.stdout) - time.time() > DURATION_S_MAX:
            raise invalid_argument("--at", text, "There is no such time. " + REMEDY)
        return int(answer.stdout) - time.time()

    if re.fullmatch(f"{_DAY}(?:(?: +|T){_TIME})?", text):
        return until(text.replace("T", " "))
    if not re.fullmatch(_TIME, text):
        raise invalid_argument("--at", text, REMEDY)
    today_s = until(text)
    return today_s if today_s > 0 else until("tomorrow " + text)
