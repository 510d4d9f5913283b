"""The paths that a command line may use. Pure: no file is looked at here.

Every word is a candidate, and so are the parts of a word that conventionally hold a
path. Most candidates name nothing and cost one failed lookup later. A candidate keeps
the markers of placeholders, so a map's command is analysed once for all its values.
"""

from __future__ import annotations

import re
from enum import Enum
from typing import Iterator, Mapping, Sequence

from commands.bash import known_programs, syntax
from commands.bash.placeholders import WORKSPACE
from commands.bash.scanner import MARKER, UNKNOWN, escape
from commands.bash.words import expand, glob_of, is_known, literal
from records.compat import NamedTuple

ALTERNATIVES_MAX = 1000  # of one word; with more, its variable part is a wildcard
# Expansion can multiply a line's length. Once it has produced this much text, further
# braces and variables become wildcards, and cd is no longer followed.
EXPANDED_CHARS_MAX = 100_000
DIRECTORIES_MAX = 100  # that one cd may lead to; more are treated as unknown
PATH_CHARS_MAX = 4096

_SEPARATORS = re.compile(r"""[\s;|&<>()='"`,:@\[\]{}\\]+""")
_QUOTED = re.compile(r"""'([^'\n]+)'|"([^"\n]+)\"""")
_IMPORT = re.compile(
    r"(?:\bimport|\bfrom|\brequire|\buse)[ (]+['\"./]*(\w+(?:, *\w+)*)"
)
_MODULE_SUFFIXES = ("", ".py", ".pm", ".rb", ".js", ".lua")


class Extent(Enum):
    """How much of what is at a mentioned path a task is sent."""

    WHOLE = "a file, or a directory with all that is in it"
    ENTRY = "a file, or a directory without its contents"
    GUESS = "a file, within limits; the text may not have been meant as a path"


class Mention(NamedTuple):
    """A path, or an fnmatch pattern, relative to the caller's directory or absolute."""

    path: str
    extent: Extent = Extent.WHOLE
    is_pattern: bool = False
    is_output: bool = False  # the command writes it
    is_code: bool = False  # if it exists here, the command runs code from here
    is_code_if_source: bool = False  # the same, if its name is that of a source file


class Mentions(NamedTuple):
    """All that a command line tells about the files it needs."""

    paths: list[Mention]
    runs_code: bool  # whichever files exist, as make does
    reads_lists: bool  # the named files may list further files, as for xargs


def find_mentions(line: syntax.CommandLine, variables: Mapping[str, str]) -> Mentions:
    """Analyse a line. `variables` are those that the task is given."""
    reader = _MentionReader(variables)
    reader.read(line, [""], 0)
    reads_lists = reader.reads_lists or (reader.substitutes and reader.has_unknown)
    return Mentions(list(reader.paths), reader.runs_code, reads_lists)


def fragments(text: str) -> list[str]:
    """Return the pieces of a text, such as a line of code, that could be paths."""
    quoted = [single or double for single, double in _QUOTED.findall(text)]
    pieces = dict.fromkeys([*quoted, *_SEPARATORS.split(text)])
    return [piece for piece in pieces if piece.strip("./") and piece != text]


def _changing_variables(line: syntax.CommandLine) -> set[str]:
    """Return the variables that a loop may advance, as in i=$((i + 1)) or ((i++))."""
    names = set(line.counters)
    assigned: set[str] = set()
    for command in line.commands:
        for name, value in command.assignments:
            if name in assigned and UNKNOWN in value:
                names.add(name)
        assigned.update(name for name, _ in command.assignments)
    return names


def _unquoted_wildcards(word: str) -> str:
    return re.sub(r"\\([*?])", r"\1", word)


class _MentionReader:
    """Collects the paths that a command line may use, and follows its `cd` commands."""

    def __init__(self, variables: Mapping[str, str]) -> None:
        self.paths: dict[Mention, None] = {}
        self.runs_code = self.reads_lists = False
        self.substitutes = self.has_unknown = False
        self._variables = {name: [escape(value)] for name, value in variables.items()}
        self._variables.update({"HOME": ["~"], "PWD": ["."], WORKSPACE: ["."]})
        self._expanded = 0  # characters
        self._directories = [""]  # where the current command may be running
        self._earlier: list[str] = []  # where it runs if a cd was skipped or has failed

    def read(
        self, line: syntax.CommandLine, directories: list[str], depth: int
    ) -> None:
        """Read a line that starts in one of `directories`."""
        # For each subshell, the directories that cd has led to, the latest last.
        history: dict[tuple[int, ...], list[list[str]]] = {(): [directories]}
        for name in _changing_variables(line):
            self._variables.setdefault(name, []).append(UNKNOWN)
        for command in line.commands:
            shell = command.subshells
            while shell not in history:
                shell = shell[:-1]
            visited = history.setdefault(command.subshells, history[shell][-2:])
            self._directories = visited[-1]
            inner = known_programs.inner_line(command)
            if inner is not None and depth < known_programs.SCRIPTS_MAX:
                self.read(inner, visited[-1], depth + 1)
                self._directories = visited[-1]
            self._earlier = [*visited[0], *visited[-2]] if visited[1:] else []
            self._read_command(command, has_inner_line=inner is not None)
            self._follow_cd(command.words, visited)

    def _follow_cd(self, words: Sequence[str], visited: list[list[str]]) -> None:
        if words[:1] == ["popd"] or words == ["cd", "-"]:
            visited.append(visited[-2:][0])
        elif words[:1] in (["cd"], ["pushd"]):
            targets = self._expand((known_programs.operands(words) or ["~"])[0])
            paths = [path for target in targets for path in self._anchored(target)]
            is_usable = all(is_known(p) and len(p) < PATH_CHARS_MAX for p in paths)
            if is_usable and 0 < len(paths) <= DIRECTORIES_MAX:
                visited.append([path + "/" for path in paths])

    def _read_command(self, command: syntax.Command, has_inner_line: bool) -> None:
        self.substitutes |= command.is_output_used and bool(command.subshells)
        for name, value in command.assignments:
            self._read_assignment(name, value)
        for redirection in command.redirections:
            if not redirection.is_text:
                self._add_word(redirection.word, is_output=redirection.is_output)
            elif not has_inner_line:
                self._add_fragments(redirection.word)
        if not command.words:
            return
        self.reads_lists |= known_programs.takes_names_from_data(command.words)
        invocations = list(known_programs.invocations(command.words))
        for word in known_programs.words_completed_by_xargs(command.words):
            self._add(word, Mention("", Extent.GUESS))
        for words in invocations:
            self._read_program(words, command)
        for word in command.words[: len(command.words) - len(invocations[0])]:
            self._add_word(word, Extent.ENTRY)
            self._add_parts(word)
        self._read_arguments(invocations[0], command, has_inner_line)

    def _read_assignment(self, name: str, word: str) -> None:
        values = self._expand(word)
        known = self._variables.setdefault(name, [])
        known += values[: ALTERNATIVES_MAX + 1 - len(known)]
        is_code = name.endswith(("PATH", "LIB"))
        for value in values:
            pieces = value.split(":") if is_code else [value]
            for piece in pieces:
                extent = Extent.ENTRY if literal(piece) == "." else Extent.WHOLE
                self._add(piece, Mention("", extent, is_code=is_code))
            self._add_fragments(value)
            if re.search(r"[\w.]", value):  # As $name, it is a glob after all.
                self._add(_unquoted_wildcards(value), Mention("", Extent.GUESS))

    def _read_program(self, words: Sequence[str], command: syntax.Command) -> None:
        """Note whether a program runs code from here, or reads the directory."""
        if "/" in words[0] or not is_known(words[0]) or MARKER.search(words[0]):
            self._add_word(words[0], Extent.ENTRY, is_code=True)
        if known_programs.reads_current_directory(words):
            self._add_word(".")
        program = known_programs.program_of(words[0])
        if known_programs.is_only_asking(words):
            return
        if program in known_programs.BUILD_TOOLS or known_programs.is_awk_opening_files(
            words
        ):
            self.runs_code = True
        elif program in known_programs.INTERPRETERS:
            self._read_interpreter(words, command)

    def _read_interpreter(self, words: Sequence[str], command: syntax.Command) -> None:
        operands = known_programs.operands(words)
        code = known_programs.inline_code(words)
        if code is None and not operands:
            code = known_programs.input_text(command)
        if code is None and operands and operands[0].startswith(("/", "~")):
            self._add_word(operands[0], is_code=True)
        elif code is None:
            self.runs_code = True
        elif known_programs.program_of(words[0]) not in known_programs.SHELLS:
            self.runs_code |= known_programs.finds_files_itself(code)
            for names in _IMPORT.findall(code):
                for name in names.split(","):
                    for suffix in _MODULE_SUFFIXES:
                        module = name.strip() + suffix
                        self._add(module, Mention("", Extent.ENTRY, is_code=True))

    def _read_arguments(
        self, words: Sequence[str], command: syntax.Command, has_inner_line: bool
    ) -> None:
        program = known_programs.program_of(words[0])
        if program in known_programs.PRINTERS and not command.is_output_used:
            for word in filter(is_known, words[1:]):
                self._add_word(word, Extent.ENTRY)
            return
        is_code_if_source = program not in known_programs.DATA_TOOLS
        has_own_globs = known_programs.expands_patterns_itself(words)
        for index, word in enumerate(words[1:], 1):
            if has_inner_line and re.search(r"\s", word):
                continue  # the script, which has been read as a line
            extent = _extent_of(program, words, index)
            self._add_word(word, extent, is_code_if_source=is_code_if_source)
            self._add_parts(word)
            if program == "printf" and "%" in word:
                for piece in re.split(r"\s|\\\\[nt0]", word):
                    self._add(re.sub(r"%[\d.]*[dis]", UNKNOWN, piece), Mention(""))
            if has_own_globs:
                self._add(_unquoted_wildcards(word), Mention("", Extent.ENTRY))

    def _add_parts(self, word: str) -> None:
        """Add the paths in --option=PATH, if=PATH, -IPATH and longer texts."""
        for alternative in self._expand(word):
            name, equals, value = alternative.partition("=")
            if equals and re.fullmatch(r"[\w.-]+", name):
                for piece in {value, *value.split(":"), *re.split(r"\\?,", value)}:
                    self._add_option_value(piece, is_directory="dir" in name.lower())
            if re.match("-[A-Za-z].", alternative):
                self._add_option_value(alternative[2:], alternative[1] in "ILC")
            if re.search(r"%0?\d*d", alternative):  # numbered files, as for ffmpeg
                self._add(re.sub(r"%0?\d*d", "${}", alternative), Mention(""))
            self._add_fragments(alternative)

    def _add_option_value(self, word: str, is_directory: bool) -> None:
        if is_directory or word.strip("./"):  # otherwise a separator, as in cut -d.
            self._add(word, Mention(""))

    def _add_fragments(self, word: str) -> None:
        for piece in fragments(literal(word)):
            self._add(escape(piece), Mention("", Extent.GUESS))

    def _add_word(
        self,
        word: str,
        extent: Extent = Extent.WHOLE,
        is_output: bool = False,
        is_code: bool = False,
        is_code_if_source: bool = False,
    ) -> None:
        model = Mention("", extent, False, is_output, is_code, is_code_if_source)
        for alternative in self._expand(word):
            self.has_unknown |= not is_known(alternative)
            self._add(alternative, model)
            if is_known(alternative) and not alternative.startswith(("/", "~")):
                self._add_in_earlier_directories(literal(alternative))

    def _add_in_earlier_directories(self, path: str) -> None:
        if self._expanded >= EXPANDED_CHARS_MAX:
            return
        for directory in self._earlier:
            self._expanded += len(directory) + len(path)
            self.paths[Mention(literal(directory) + path, Extent.GUESS)] = None

    def _expand(self, word: str) -> list[str]:
        most = ALTERNATIVES_MAX if self._expanded < EXPANDED_CHARS_MAX else 0
        alternatives = expand(word, self._variables, most)
        self._expanded += max(sum(map(len, alternatives)) - len(word), 0)
        return alternatives

    def _anchored(self, word: str) -> Iterator[str]:
        """Yield a word as seen from the caller's directory."""
        if word.startswith("~+/"):
            word = word[3:]
        if word.startswith(("/", "~")) or self._expanded >= EXPANDED_CHARS_MAX:
            yield word
            return
        for directory in self._directories:
            self._expanded += len(directory)
            yield directory + word

    def _add(self, word: str, model: Mention) -> None:
        if not word or len(word) > PATH_CHARS_MAX:
            return
        if not is_known(word) and glob_of(word) is None:
            parent = word.partition("${")[0].rpartition("/")[0]
            self._add(parent, Mention("", Extent.ENTRY))
            return
        for anchored in self._anchored(word):
            pattern = glob_of(anchored)
            if is_known(anchored):
                self.paths[model._replace(path=literal(anchored))] = None
            elif glob_of(word.replace(UNKNOWN, "")) is None:  # It has no real wildcard.
                model = model._replace(extent=Extent.GUESS)
            if pattern is not None:
                self.paths[model._replace(path=pattern, is_pattern=True)] = None


def _extent_of(program: str, words: Sequence[str], index: int) -> Extent:
    """Return how much of a directory a program needs that gets it as an argument."""
    if program in known_programs.DIRECTORY_ONLY:
        return Extent.ENTRY
    if not literal(words[index]).strip("./"):
        is_destination = program in ("cp", "rsync") and index == len(words) - 1
        is_option_value = words[index - 1] in ("-d", "-F", "-t", "-o")
        if is_destination or is_option_value or program in known_programs.DOT_IS_TEXT:
            return Extent.ENTRY
    return Extent.WHOLE
