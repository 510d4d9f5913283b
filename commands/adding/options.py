"""The options of one call of leoronic_run, leoronic_map or leoronic_add.

task_options.py defines them. Those without a field of Needs are interpreted here, or by
the verb that asks for them.
"""

from __future__ import annotations

import os
import re
from getopt import GetoptError
from typing import cast

from cluster.scheduling.jobs.halting import mark_for_call
from commands.adding import enqueue, fields, named_machines, option_parser
from commands.adding.foreign_options import advice_on_options
from commands.adding.xargs_spellings import with_at_most, with_max_args
from commands.following import lookup
from commands.port.call import Call
from commands.port.errors import UsageError, invalid_argument, parse_argument
from conditions import ConditionKind
from node.config.node_settings import read_resources
from records.needs import NO_NEEDS, Needs, StartTime

NOT_DIRECT = """--results --no-results --no-remove --no-send --everywhere --race
    --home""".split()


class Options:
    """The options of a call, and the words that follow them."""

    def __init__(self, call: Call, verb: str) -> None:
        self.verb = verb
        args = with_max_args(call.args) if verb == "map" else call.args
        advice = advice_on_options(verb, args)
        for message in advice[:-1]:
            call.err(message)
        if advice:
            raise UsageError(advice[-1])
        try:
            self._given, self.words = option_parser.split(verb, args)
        except GetoptError as error:
            explained_by = "map" if verb == "map" else "run"
            raise UsageError(
                f"{error.msg}. See: leoronic_{explained_by} --help"
            ) from None
        spellings = {option.spelling for option, _ in self._given}
        has_count = "--max-args" in spellings and args != call.args
        # No release has accepted such a line, so it may be read as xargs would.
        self.is_like_xargs = has_count or bool(spellings & {"-I", "-r", "-j"})
        if verb == "map":
            workers = call.core.scheduler.workers.values()
            cores = sum(worker.cores for worker in workers)
            self._given = with_at_most(self._given, cores, call.err)
        self._last = {option.spelling: word for option, word in self._given}
        if not "".join(self.words[:1]).strip() or self.words[0] in (
            "--",
            ":::",
            "::::",
        ):
            problem = "the command is missing"
            if verb == "map" and "--pipepart" not in self:
                problem += (
                    ". To run each line or value, type: leoronic_map 'bash -c {}'"
                )
            raise call.usage_error(problem)
        self._check_conflicts()
        for option, word in dict(self._given).items():
            if not option.field:  # `needs` checks the others.
                option_parser.value_of(option, word)
        self.name = fields.checked_name("--name", self.get("--name"))

    def _check_conflicts(self) -> None:
        if "-i" in self and "-n" in self:
            raise UsageError("-i sends standard input and -n does not. Give only one")
        if "--mirror" in self and "--no-remove" in self:
            raise UsageError(
                "--mirror removes files and --no-remove keeps them. Give only one"
            )
        others = [option for option in NOT_DIRECT if option in self]
        if self.get("--programs", "mine") != "mine":
            others.append("--programs " + self.get("--programs"))
        if others and "--direct" in self:
            raise UsageError(
                f"--direct runs in this very directory, so it does not work with "
                f"{others[0]}. Give only one"
            )

    def __contains__(self, option: str) -> bool:
        return option in self._last

    def get(self, option: str, default: str = "") -> str:
        """Return the last value of an option."""
        return self._last.get(option, default)

    def number(self, spelling: str) -> int:
        """Return the value of an option that takes a size or a count; 0 without it."""
        for option, word in reversed(self._given):
            if option.spelling == spelling:
                return cast(int, option_parser.value_of(option, word))
        return 0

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
        resolved += named_machines.conditions_for(call, self.all("--on"))
        if "--halt" in self:
            needs = needs._replace(halt=mark_for_call(call.core.queue))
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
                    f"--env {name}: that variable is not set, or not exported. "
                    f'Write --env {name}="${name}" or --env {name}=VALUE. '
                    "An exported function needs no --env"
                )
            variables[name] = value
        return variables
