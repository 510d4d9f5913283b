"""The options of one call of leoronic_run, leoronic_map or leoronic_add.

task_options.py defines them. Those without a field of Needs are interpreted here, or by
the verb that asks for them.
"""

from __future__ import annotations

import os
import re
from getopt import GetoptError

from commands.adding import enqueue, fields, option_parser
from commands.following import lookup
from commands.port.call import Call
from commands.port.errors import UsageError, invalid_argument, parse_argument
from conditions import ConditionKind, may_hold
from node.config.node_settings import read_resources
from records.needs import NO_NEEDS, Needs, StartTime


class Options:
    """The options of a call, and the words that follow them."""

    def __init__(self, call: Call, verb: str) -> None:
        self.verb = verb
        try:
            self._given, self.words = option_parser.split(verb, call.args)
        except GetoptError as error:
            explained_by = "map" if verb == "map" else "run"
            raise UsageError(
                f"{error.msg}. See: leoronic_{explained_by} --help"
            ) from None
        self._last = {option.spelling: word for option, word in self._given}
        if not "".join(self.words[:1]).strip() or self.words[0] in ("--", ":::"):
            raise call.usage_error("the command is missing")
        if "-i" in self and "-n" in self:
            raise UsageError("-i sends standard input and -n does not. Give only one")
        for option, word in dict(self._given).items():
            if not option.field:  # `needs` checks the others.
                option_parser.value_of(option, word)
        self.name = fields.checked_name("--name", self.get("--name"))

    def __contains__(self, option: str) -> bool:
        return option in self._last

    def get(self, option: str, default: str = "") -> str:
        """Return the last value of an option."""
        return self._last.get(option, default)

    def all(self, option: str) -> list[str]:
        """Return every value of an option that may be repeated."""
        return [word for each, word in self._given if each.spelling == option]

    @property
    def uses_nodes_as_they_are(self) -> bool:
        """Whether tasks get neither the caller's variables nor a check of programs."""
        if self.verb == "submit" and "--home" in self and "--programs" not in self:
            return True  # An old pool adds from a folder that it removes at once.
        return (
            "--everywhere" in self or "--no-send" in self and "--programs" not in self
        )

    async def needs(self, call: Call) -> Needs:
        """Return what the options ask of a node, without any files."""
        earlier = [await lookup.id_or_name(call, word) for word in self.all("--after")]
        texts = [*self.all("--if"), *map(ConditionKind.AFTER.of, earlier)]
        needs = NO_NEEDS._replace(conditions=fields.parse_conditions(";".join(texts)))
        needs = option_parser.with_options(needs, self._given)
        needs = needs._replace(resources=self._resources())
        if needs.race and "--retries" in self and not needs.retries:
            raise UsageError(
                "--race may run a task twice, and --retries 0 forbids that. "
                "Give only one"
            )
        resolved = [
            enqueue.resolve_condition(call.core, condition, {})
            for condition in needs.conditions
        ]
        for node in self.all("--on"):
            if node.split() != [node]:
                remedy = "Write a node's name or address, or a tag"
                raise invalid_argument("--on", node, remedy)
            condition, known = ConditionKind.ON.of(node), call.core.members.everyone()
            resolved.append(condition)
            is_known = any(may_hold(condition, each) for each in known.values())
            if not is_known and call.caller.is_terminal(2):
                call.err(f"no machine has the name or tag {node}. See: leoronic_nodes")
        patterns = [os.path.normpath(text) for text in self.all("--results")]
        results = "" if "--no-results" in self else ";".join(patterns or ["*"])
        return needs._replace(conditions=tuple(filter(None, resolved)), results=results)

    def _resources(self) -> tuple[tuple[str, int], ...]:
        remedy = "Write gpu or gpu=2, with a name from a node's LEORONIC_RESOURCES"
        if not all(word.strip(", ") for word in self.all("--needs")):
            raise invalid_argument("--needs", "", remedy)
        text = " ".join(self.all("--needs"))
        counts = parse_argument("--needs", text, read_resources, remedy)
        return tuple(sorted(counts.items()))

    async def start_time(self, call: Call) -> StartTime | None:
        """Return what --at means, if it was given."""
        if "--at" not in self:
            return None
        from commands.adding.start_time import read_start_time

        return await read_start_time(call, self.get("--at"))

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
