"""The options of leoronic_run, leoronic_map and leoronic_add."""

from __future__ import annotations

import os
import re
from getopt import GetoptError
from typing import Sequence

import conditions
from commands.adding import enqueue, fields
from commands.port.call import Call
from commands.port.errors import UsageError, invalid_argument
from records.record import Needs
from records.submitter import MINE, NODE

SHORT = "c:m:d:in"
LONG = (
    "alone on= if= after= name= timeout= retries= priority= send= no-send results= "
    "no-results home= env= dry-run mirror programs= "
    "p= pr="  # These were abbreviations of --priority before --programs existed.
).split()
MAP_LONG = (
    "csv= separator= header no-header null resume no-wait "
    # These were abbreviations of --results, --send and --home before longer options
    # began with the same letters.
    "res= resu= s= se= h="
).split()
_ALIASES = {"--res": "--results", "--resu": "--results", "-0": "--null"}
_ALIASES.update({"--p": "--priority", "--pr": "--priority"})
_ALIASES.update({"--s": "--send", "--se": "--send", "--h": "--home"})


class Options:
    """The options of a call, and the words that follow them."""

    def __init__(self, call: Call, extra: Sequence[str] = ()) -> None:
        short = SHORT + "0" if "null" in extra else SHORT
        try:
            given, self.words = fields.split_options(call.args, short, [*LONG, *extra])
        except GetoptError as error:
            verb = "map" if "null" in extra else "run"
            raise UsageError(f"{error.msg}. See: leoronic_{verb} --help") from None
        self._given = tuple((_ALIASES.get(name, name), value) for name, value in given)
        self._last = dict(self._given)
        if not "".join(self.words[:1]).strip() or self.words[0] in ("--", ":::"):
            raise call.usage_error("the command is missing")
        if "-i" in self and "-n" in self:
            raise UsageError("-i sends standard input and -n does not. Give only one")
        if self.get("--programs", NODE) not in (MINE, NODE):
            remedy = f"Write {MINE} or {NODE}"
            raise invalid_argument("--programs", self.get("--programs"), remedy)
        self.name = fields.checked_name("--name", self.get("--name"))

    def __contains__(self, option: str) -> bool:
        return option in self._last

    def get(self, option: str, default: str = "") -> str:
        """Return the last value of an option."""
        return self._last.get(option, default)

    def all(self, option: str) -> list[str]:
        """Return every value of an option that may be repeated."""
        return [value for name, value in self._given if name == option]

    @property
    def uses_nodes_as_they_are(self) -> bool:
        """Whether tasks get neither the caller's variables nor a check of programs."""
        return (
            "--everywhere" in self or "--no-send" in self and "--programs" not in self
        )

    def needs(self, call: Call) -> Needs:
        """Return what the options ask of a node, without any files."""
        texts = [*self.all("--if"), *(f"queue:after {n}" for n in self.all("--after"))]
        sizes = self.get("-m", "0"), self.get("-c", "1"), self.get("-d", "0")
        concurrency = "false" if "--alone" in self else "true"
        needs = fields.parse_needs(
            (*sizes, concurrency, ";".join(texts), ""), self._given
        )
        resolved = [
            enqueue.resolve_condition(call.core, condition, {})
            for condition in needs.conditions
        ]
        for node in self.all("--on"):
            if node.split() != [node]:
                remedy = "Write a node's name or address, or a tag"
                raise invalid_argument("--on", node, remedy)
            resolved.append(f"{conditions.ON} {node}")
        patterns = [os.path.normpath(text) for text in self.all("--results")]
        results = "" if "--no-results" in self else ";".join(patterns or ["*"])
        return needs._replace(conditions=tuple(filter(None, resolved)), results=results)

    async def variables(self, call: Call) -> dict[str, str]:
        """Return the variables of --env, asking the caller's shell where needed."""
        variables = {}
        for text in self.all("--env"):
            name, equals, given = text.partition("=")
            if not re.fullmatch("[A-Za-z_][A-Za-z0-9_]*", name):
                raise invalid_argument("--env", text, "Write NAME or NAME=VALUE")
            value = given if equals else await call.caller.variable(name)
            if value is None:
                raise UsageError(
                    f"--env {name}: that variable is not set. Set it, or write "
                    f"--env {name}=VALUE"
                )
            variables[name] = value
        return variables
