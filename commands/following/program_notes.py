"""Telling the user when the tasks of a wait did not all have the same programs."""

from __future__ import annotations

from contextlib import suppress

from commands.following import reasons
from commands.following.progress import own_writer
from commands.port import remote_work
from commands.port.call import Call
from commands.port.errors import CommandError
from commands.port.wording import listed
from records.record import Record, is_untrusted
from records.submitter import NODE, VARIABLES_NAME

JOBS_MAX = 50  # whose programs are looked at again
ADVICE = "If the version matters, add --programs mine, or see: leoronic_doctor"


class ProgramNotes:
    """Reports other builds of programs on workers, and programs replaced here."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._builds: dict[str, set[str]] = {}  # a program -> the machines
        self._jobs: dict[str, Record] = {}  # by label, each with its first task

    def note(self, record: Record) -> None:
        """Take in a finished task."""
        detail = reasons.detail(record)
        submitter = record.needs.submitter
        program = reasons.notable_build(record)
        if (
            program
            and submitter
            and not is_untrusted(detail)
            and submitter.programs != NODE
        ):
            self._builds.setdefault(program, set()).add(detail.get("node", ""))
        if record.label and len(self._jobs) < JOBS_MAX:
            self._jobs.setdefault(record.label, record)

    async def report(self) -> None:
        """Print each finding once. A shell hears of a machine's build only once."""
        for program, nodes in self._builds.items():
            new = [n for n in sorted(nodes) if self._call.is_news(f"{program} on {n}")]
            if new:
                self._call.err(f"{reasons.other_build(new, program)}. {ADVICE}")
        for label, record in self._jobs.items():
            with suppress(CommandError):  # The caller's ghost has left.
                changed = await self._changed(label, record)
                if changed:
                    self._call.err(
                        f"{listed(changed, 3)} changed after {record.label.name} was "
                        "added, so its tasks may have used different versions"
                    )

    async def _changed(self, label: str, record: Record) -> list[str]:
        call = self._call
        submitter = record.needs.submitter
        caller = call.core.scheduler.caller_of(record)
        if not (submitter and caller and caller.writer == own_writer(call)):
            return []
        if len(call.core.queue.labels.get(label, ())) < 2 or submitter.is_pool:
            return []
        from commands.software.replaced import replaced_programs  # Few waits need it.

        variables = record.needs.file(VARIABLES_NAME)
        digest = variables.digest if variables else None
        since_ns = submitter.listed_us * 1000
        request = [label, record.home.directory, since_ns, submitter.builds, digest]
        return list(
            await remote_work.run_on(call, call.ghost, replaced_programs, request)
        )
