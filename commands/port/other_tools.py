"""What users of GNU parallel, xargs and Slurm type, and what to type here. Pure.

Error messages, `leoronic help parallel` and docs/reference/other-tools.md are all made
from COUNTERPARTS. A row that covers a line which the last release has accepted needs an
entry in CHANGELOG.md.
"""

from __future__ import annotations

import re
from enum import Enum
from shlex import quote
from typing import NamedTuple, Sequence

WORDS_MAX = 100  # that are examined; only a program gives more
_OPERATOR = re.compile(r"\|\|?|&&|<|[12&]?>>?(?:&1|\S*\{[^\s{}]*\}\S*)?|(?:\{\S*)?;")
# Which of a user's values advice may repeat, by what they stand for.
_WORD = r"\w[\w./-]*"
_USABLE = {
    "N": "[1-9][0-9]*",
    "C": r"[ -~]|\\[t0]",
    "T": r"[0-9.]+[smhd]?",
    "TEXT": r"[ -\[\]-~]+",
    "NAME": r"(?!(?:all|last)$)[A-Za-z0-9][A-Za-z0-9._-]{0,63}",
}
_EXPANSION = re.compile(r"\$[A-Z_]{3,}(?:/\S*)?|\$\(.+\)")


class Topic(Enum):
    """The sections of the table, with their headings."""

    PARALLEL = "Options of GNU parallel and xargs"
    PLACEHOLDER = "Replacement strings"
    SLURM = "Options of Slurm"
    VERB = "Commands"


class Counterpart(NamedTuple):
    """One row of the table. In `advice`, what is to be typed is in backquotes."""

    topic: Topic
    spellings: str  # separated by blanks
    metavar: str  # for its value; "" if it takes none
    advice: str
    # If we have an option of the same name: the values that only theirs takes.
    values: str = ".*"

    @property
    def term(self) -> str:
        """How the table shows it."""
        return f"{self.spellings.replace(' ', ', ')} {self.metavar}".rstrip()

    def advice_for(self, value: str = "") -> str:
        """Return the advice as plain text, with the user's value if that is simple."""
        text = self.advice.replace("`", "")
        if "{1..9}" in text and value:
            numbers = re.sub("(?<=[0-9])[-:]", "..", value.partition("%")[0]).split(",")
            words = ("{%s}" % each if ".." in each else each for each in numbers)
            return text.replace("{1..9}", " ".join(words))
        if self.metavar == "SIZE" and self.topic is Topic.SLURM and value.isdigit():
            value += "M"
        if self.metavar.isupper() and re.fullmatch(
            _USABLE.get(self.metavar, _WORD), value
        ):
            return re.sub(rf"(?<= ){self.metavar}\b", lambda _: quote(value), text)
        return text


def _rows(topic: Topic, *rows: tuple[str, ...]) -> list[Counterpart]:
    return [Counterpart(topic, *row) for row in rows]


ON_EACH = "--onall --nonall --all"
_NO_SIZE = r"(?:-*[A-Za-z]|\.*/).*"
_ONE_FILE = "`--pipepart FILE 'COMMAND'`"
_TAGGED = r"""`'set -o pipefail; COMMAND {} | awk -v t="{}\t" "{print t \$0}"'`"""
# fmt: off
COUNTERPARTS = (
    *_rows(
        Topic.PARALLEL,
        ("-L -l --max-lines --max-replace-args", "N",
         "write `--max-args N`; with `--pipepart`, `--record-lines N`"),
        ("-N -n --max-args", "0", "to ignore the value, write `'COMMAND # {}'`", "0"),
        ("-X --xargs", "", "say how many values a task gets: `--max-args 100`"),
        ("-m", "", "for several values, write `--max-args 100`; MEMORY is `-m 2G`",
         _NO_SIZE),
        ("-i{} --replace", "", "not needed: write `{}` for the value"),
        ("--delimiter", "C", "pipe the values through `tr C '\\n'`"),
        ("-d", "C", "pipe the values through `tr C '\\n'`; STORAGE is `-d 2G`",
         r"\W|\\.+"),
        ("--link --xapply", "", "write `:::+` before each further list"),
        ("-C --colsep", "C",
         "write `--csv FILE --separator C` with `--header` or `--no-header`, and no "
         "`::::`. FILE may be `-`"),
        ("-C --colsep", "' '", "use bash: `'read -r a b <<<{}; COMMAND \"$a\" \"$b\"'`",
         r"( |\\s)\+?"),
        ("--trim", "lr", "use bash: `'read -r x <<<{}; COMMAND \"$x\"'`"),
        ("--skip-first-line --skip", "", "pipe the values through `tail -n +2`"),
        ("--header", ":", "write `--header` alone, with `--csv` or `--pipepart`",
         r":|\d+"),
        ("--pipe --spreadstdin --round-robin", "",
         f"put the data into a file, and write {_ONE_FILE}"),
        ("--pipepart", "-a FILE", f"the file comes next: {_ONE_FILE}", "-.+"),
        ("--pipe-part", "", f"write {_ONE_FILE}"),
        ("--block-size", "SIZE", "write `--block SIZE`"),
        ("--block", "-1", "not needed: the file's size decides", r"-\d+"),
        ("--recstart", "TEXT", "write `--record-start TEXT`"),
        ("--recend", "TEXT", "use `--record-start` or `--record-lines`"),
        ("--cat --fifo", "", "with `--pipepart`, name the piece as `/dev/stdin`"),
        ("--halt", "WHEN",
         "write `--halt` alone. To end running tasks too, type: `leoronic_cancel JOB`",
         r"(now|soon)(,.*)?|-?\d+%?"),
        ("--halt", "now,success=1", "make it a failure: `--halt '! COMMAND {}'`",
         r"(now|soon),success.*"),
        ("--halt", "never", "not needed", "never|0"),
        ("--halt-on-error", "WHEN", "write `--halt` alone"),
        ("--joblog", "FILE",
         "not needed, even for `--resume`. For a log: `leoronic_get_queue --csv JOB`"),
        ("--resume-failed --retry-failed", "",
         "write `--resume`, or type: `leoronic_retry JOB`"),
        ("--tagstring", "TEXT", "write `--tag`, or " + _TAGGED),
        ("--files", "", "redirect in the command: `'COMMAND {} >{#}.out'`"),
        ("-u --ungroup --lb --line-buffer --linebuffer --group", "",
         "leave it out: outputs keep their order, and the first is live"),
        ("-t -v -p --verbose --interactive --dryrun", "",
         "to see the commands, write `--dry-run`"),
        ("-q --quote", "", "not needed: several words are quoted, one is a line"),
        ("--shuf", "", "pipe the values through `shuf`"),
        ("--delay", "T", "to space the tasks, write `-j 1 'sleep T; COMMAND {}'`"),
        ("--memfree --memsuspend", "SIZE", "write `-m SIZE`"),
        ("--load", "LOAD", "not needed: each core gets one task"),
        ("--nice", "N",
         "write `'nice -n N COMMAND {}'`, or set LEORONIC_NICE for a node"),
        ("-S --sshlogin --slf --sshloginfile", "HOSTS",
         "leave it out to use all machines, or write `--on NODE` for one. To spare a "
         "machine until you undrain it, first type: `leoronic_drain NODE`"),
        (ON_EACH, "",
         "type: `leoronic_run --everywhere 'COMMAND'`. For only some machines, type "
         "for each: `leoronic_run --on NODE 'COMMAND'`"),
        ("--trc --return --transferfile --tf --basefile --bf", "FILE",
         "not needed: files are sent, and results come back"),
        ("--transfer --cleanup", "", "not needed: files are sent, and removed again"),
        ("--wd --workdir --chdir -D", "DIR", "`cd` first: tasks run in your directory"),
        ("--tmpdir", "DIR", "not needed: each node keeps its tasks' outputs"),
        ("--bg --semaphore", "", "write `--no-wait`, or use `leoronic_add`"),
        ("--plus", "", "use bash: `'x={}; COMMAND \"${x%.tar.gz}\"'`"),
        ("--gnu --citation --no-notice --compress --filter-hosts", "", "not needed"),
    ),
    *_rows(
        Topic.PLACEHOLDER,
        ("{%}", "", "use the task's number `{#}`; for a GPU of its own, `--needs gpu`",
         r"\{%\}"),
        ("$PARALLEL_SEQ $PARALLEL_JOBSLOT", "", "use the task's number `{#}`",
         r"\$\{?PARALLEL_(SEQ|JOBSLOT)\b\}?"),
        ("{-1}", "", "count from the first list: `{1}`, `{2}`", r"\{-\d[./]{0,2}\}"),
        ("{=...=} {..} {+.} {##}", "",
         "use bash: `'x={}; COMMAND \"${x%.tar.gz}\"'`",
         r"\{\d*=.{0,200}?=\}|\{(/?\.\.\.?|\+[./]+|##)\}"),
    ),
    *_rows(
        Topic.SLURM,
        ("--array -a", "1-9",
         "type: `leoronic_map 'SLURM_ARRAY_TASK_ID={} bash job.sh' -- {1..9}`",
         r"[\d,:%-]*"),
        ("--mem --mem-per-cpu --memory", "SIZE", "write `-m SIZE`"),
        ("--cpus-per-task --cpus --cores", "N", "write `-c N`"),
        ("--tmp", "SIZE", "write `-d SIZE`"),
        ("--gres --gpus -G", "GPUS", "write `--needs gpu`, or `--needs gpu=2` for two"),
        ("--exclusive", "", "write `--alone`"),
        ("--time", "H:M:S", "write `--timeout 1h30m`", r"\d+[:-].*"),
        ("-t", "T", "write `--timeout 1h30m`", r"\d.*"),
        ("--job-name -J", "NAME", "write `--name NAME`"),
        ("--nodelist -w --partition -p --constraint -C", "WHERE",
         "write `--on NODE` or `--on TAG`"),
        ("--nodes -N --ntasks", "N",
         "a task has one machine; for several tasks, use `leoronic_map`"),
        ("-n", "N", "for cores, write `-c N`; for several tasks, use `leoronic_map`",
         r"\d+"),
        ("--dependency", "afterok:ID", "write `--after ID`"),
        ("--begin", "TIME", "write `--at 22:00`"),
        ("--output -o --error -e", "FILE",
         "redirect in the command, or type later: `leoronic_logs JOB`"),
        ("--export", "NAMES", "not needed for exported variables; or `--env NAME=V`"),
        ("--mail-type --mail-user", "TEXT", "write `--notify 'COMMAND'`"),
        ("--wrap", "", "not needed: `leoronic_add 'COMMAND'`"),
        ("--wait -W", "", "use `leoronic_run`"),
        ("--pty", "", "tasks have no terminal; for a shell, use `ssh`"),
        ("--account -A --qos", "NAME", "not needed: jobs take turns"),
    ),
    *_rows(
        Topic.VERB,
        ("parallel xargs foreach each", "", "`leoronic_map`"),
        ("srun exec", "", "`leoronic_run`"),
        ("submit sbatch qsub bsub sem", "", "`leoronic_add`"),
        ("pdsh pssh clush", "", "`leoronic_run --everywhere`"),
        ("ls list ps queue squeue qstat", "", "`leoronic_get_queue`"),
        ("history sacct joblog", "", "`leoronic_jobs --all`"),
        ("scontrol sstat show info inspect", "", "`leoronic_why`"),
        ("cat log output", "", "`leoronic_logs`"),
        ("follow tail attach sattach", "", "`leoronic_logs --follow`"),
        ("watch monitor progress", "", "`leoronic_top`"),
        ("del delete kill rm abort scancel qdel", "", "`leoronic_cancel`"),
        ("requeue rerun resubmit", "", "`leoronic_retry`"),
        ("sinfo hosts machines workers", "", "`leoronic_nodes`"),
        ("start up init daemon background", "", "`leoronic --background`"),
        ("restart", "", "`leoronic_stop; leoronic --background`"),
        ("settings", "", "`leoronic_config`"),
        ("remove", "", "`leoronic_leave`"),
        ("usb stick", "", "`leoronic_boot_image`"),
    ),
)
# fmt: on


def find_counterpart(spelling: str, value: str, *topics: Topic) -> Counterpart | None:
    """Return the row for a word and its value, from the first topic with one."""
    for topic in topics:
        for row in reversed(COUNTERPARTS):  # A special case follows its general one.
            if row.topic is topic and spelling in row.spellings.split():
                if re.fullmatch(row.values, value, re.DOTALL):
                    return row
    return None


def about_placeholders(command: str) -> str:
    """Return the refusal of a replacement string that a map does not have, or ""."""
    if re.search(r"(?<![\w.-])parallel\s", command):  # It is meant for that program.
        return ""
    for row in COUNTERPARTS:
        if row.topic is Topic.PLACEHOLDER:
            found = re.search(rf"(?<![$\\])(?:{row.values})", command)
            if found and found[0][0] == "$":
                return f"{found[0]} is not set; {row.advice_for()}"
            if found:
                as_text = "If it is text, write its first brace outside quotes as \\{"
                return f"{found[0]} is no placeholder; {row.advice_for()}. {as_text}"
    return ""


def about_quoted_syntax(words: Sequence[str]) -> str:
    """Return the refusal of several words that seem to expect a shell, or "".

    GNU parallel joins the words without quotes. Before the first placeholder, a word
    such as `>` is more likely a pattern.
    """
    for index, word in enumerate(words[1:WORDS_MAX], 1):
        earlier = " ".join(words[:index])
        if re.search(r"(?:^| )(?:\w*sh|-exec\w*|expr|eval|\w?awk)(?: |$)", earlier):
            break
        is_late = "{" in earlier + word
        if _EXPANSION.fullmatch(word) or (_OPERATOR.fullmatch(word) and is_late):
            return (
                f"it is unclear whether '{word}' is text or meant for bash. Put the "
                "whole command into one pair of single quotes"
            )
    return ""
