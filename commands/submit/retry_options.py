"""The arguments of leoronic_retry, and the new limits that they give to tasks."""

from __future__ import annotations

from getopt import GetoptError

from commands.adding import option_parser
from commands.port.call import Call
from commands.port.errors import UsageError
from records.needs import NO_NEEDS
from records.record import Record


class RetryOptions:
    """The options of one call, and the words that name its tasks."""

    def __init__(self, call: Call) -> None:
        try:
            given, self.words = option_parser.split("retry", call.args, True)
        except GetoptError as error:
            raise UsageError(f"{error.msg}. See: leoronic_retry --help") from None
        if not self.words:
            raise call.usage_error("an argument is missing")
        self._limits = tuple(each for each in given if each[0].field)
        self._sets_retries = any(option.field == "retries" for option, _ in given)
        self.keeps_files = len(self._limits) < len(given)
        option_parser.with_options(NO_NEEDS, self._limits)  # It refuses a wrong value.

    def applied_to(self, record: Record) -> Record:
        """Return a finished task as if it had been added with the new limits."""
        if not self._limits:
            return record
        needs = option_parser.with_options(record.needs, self._limits)
        if self._sets_retries and needs.race and not needs.retries:
            raise UsageError(
                f"{record.shown} has --race, which may run it twice, and --retries 0 "
                "forbids that. Leave that out"
            )
        if self._sets_retries and needs.submitter is not None:
            submitter = needs.submitter._replace(may_repeat=needs.retries > 0)
            needs = needs._replace(submitter=submitter)
        changed = record.copy()
        changed.needs = needs
        return changed
