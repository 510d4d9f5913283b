"""Finding out what a call's tasks need of the caller's software.

This is a part of the generator in choosing.py, so it runs in a thread on the caller's
machine. It looks up what the line calls, and stores the caller's variables.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from itertools import islice
from typing import Collection, Iterable, Mapping, Sequence, Tuple

from commands.bash import known_programs
from commands.port.remote_work import Json, WorkSite
from commands.software.called import BUILTINS, CalledPrograms
from commands.software.code_variables import Code
from commands.software.dependencies import dependencies_of, is_inside
from commands.software.native_flags import builds_for_processor
from leoronic.shared.tree import Outside, Tree
from node.contents.content_store import ContentStore
from node.contents.hashing import digest_of
from node.software import likeness, probing, profile
from node.software.job_setting import MODULE_PATHS, OF_ONE_MACHINE
from node.software.system import processor_features
from node.view.caller.privileged import has_capabilities, is_set_id
from records.checks import canonical
from records.compat import NamedTuple
from records.needs import File
from records.noted_disks import Disks
from records.submitter import (
    ARCHITECTURE,
    ENVIRONMENT,
    LOCALE,
    PATH,
    PROGRAM,
    REQUIREMENTS_MAX,
    VARIABLES_NAME,
    Submitter,
    requirement,
    split_requirement,
)

COMMANDS_MAX = 50  # of a retry, which has one for each task; the rest are like them
BUILDS_MAX = 12  # programs that are compared; each task's record has them
HASH_CHARS = 16
SECRETS_SHOWN = 10
INSTALLED = "/bin/"  # placeholders.py leaves such a path of a program as it was typed
WITH_MODULES = known_programs.INTERPRETERS - known_programs.SHELLS
COMMON = (
    known_programs.DATA_TOOLS
    | known_programs.PRINTERS
    | known_programs.WRAPPERS
    | known_programs.SHELLS
)

# How Python, R, Perl, Ruby, Julia and JavaScript name the modules that they load.
_LOADING = re.compile(
    r"""(?m)(?:^|[;'"(=]|(?= -m ))[ \t]{0,40}"""
    r"""(?:import|from|library|require|use|using|-m)[ ('"]{1,3}(\w+(?:, ?\w+){0,20})"""
)
LOADING_CHARS = 4096  # at the start of a file of code

Pairs = Tuple[Tuple[str, str], ...]


class Shell(NamedTuple):
    """What is known about the caller's shell."""

    variables: Mapping[str, str] = {}  # the exported ones that may travel
    referred: Sequence[str] = ()  # the names of those that the line refers to
    sends_variables: bool = True
    staying: str = ""  # see Submitter

    @property
    def sent(self) -> Mapping[str, str]:
        """The variables that the tasks get."""
        return self.variables if self.sends_variables else {}


class Survey(NamedTuple):
    """What the caller's machine has of all that a call needs."""

    submitter: Submitter  # without what the options and the other nodes decide
    files: Sequence[File]  # the variables, and the index
    absent: Mapping[str, bool]  # requirements that it does not meet -> whether certain
    secrets: Sequence[str] = ()  # the secret variables that the tasks mention
    is_listed: bool = False  # whether the index has the whole directory
    needed_above: str = ""  # a path through .. that the tasks are sure to use
    written_outside: Sequence[str] = ()  # folders outside, in which they may write
    output_outside: str = ""  # a path outside to which they are sure to write
    server: str = ""  # an address of this machine that they spell out, if it is in use
    unkept_status: str = ""  # words that ask for what a file's copy lacks, as -atime
    warnings: Sequence[str] = ()  # about the code that it runs
    is_for_processor: bool = False  # It builds with a flag such as -march=native.
    disks: Disks = ()  # ChosenInputs has them too

    @property
    def env_options(self) -> str:
        """The options that would send the `secrets`."""
        return " ".join(f"--env {name}" for name in self.secrets[:SECRETS_SHOWN])


def parse_survey(fields: Json) -> Survey:
    """Read a Survey from its JSON form."""
    survey = Survey(*fields)
    submitter = Submitter(*survey.submitter)
    submitter = submitter._replace(
        required=tuple(submitter.required),
        foreign=(),
        paths=tuple(submitter.paths),
        missed=tuple(submitter.missed),
        builds=tuple((name, size) for name, size in submitter.builds),
        links=tuple((path, target) for path, target in submitter.links),
    )
    return survey._replace(submitter=submitter, files=[File(*f) for f in survey.files])


class Surveyor:
    """Examines the caller's programs and variables for one call, to make a Survey."""

    def __init__(
        self,
        site: WorkSite,
        tree: Tree,
        shell: Shell,
        given: Mapping[str, str],
        whole: Collection[str],
    ) -> None:
        self._site = site
        self._tree = tree
        self._shell = shell
        self._whole = whole
        self._given = given  # by --env
        self._environ = {**site.environ, **shell.variables, **given}
        self._required: dict[str, None] = {}
        self._absent: dict[str, bool] = {}
        self._builds: dict[str, int] = {}
        self._called: set[str] = set()
        self._links: dict[str, str] = {}
        self._runs_files = self._interprets = False
        self._is_tools_only = True
        self._calls_set_id = False  # which would not work in a view
        self._has_privileged_build = False  # Its code may call such a program.

    def survey(self, commands: Sequence[str], code: Code, stores: bool) -> Survey:
        """Look up what some lines and their code call. A dry run `stores` nothing."""
        for command in commands[:COMMANDS_MAX]:
            self._read(CalledPrograms(command, self._environ), "LC_" in command)
        in_code = sorted(set(code.commands) - BUILTINS, key=_commonness)
        found = (name for name in in_code if probing.find_program(name, self._environ))
        for name in islice((name for name in found if "/" not in name), BUILDS_MAX):
            self._add_build(name)
        builds = sorted(self._builds.items(), key=lambda each: _commonness(each[0]))
        loads_packages = self._runs_files or self._interprets or code.is_run
        is_all_read = 0 < len(commands) <= COMMANDS_MAX
        home = self._environ.get("HOME", "")
        self._absent = dict(list(self._absent.items())[:REQUIREMENTS_MAX])
        referred = self._referred([*self._shell.referred, *code.variables])
        submitter = Submitter(
            node=self._site.lasting_id,
            system=self._site.system,
            required=tuple(self._required)[:REQUIREMENTS_MAX],
            builds=tuple(builds[:BUILDS_MAX]),
            packages=likeness.packages(home) if loads_packages else "",
            runs_files=self._runs_files or code.is_run,
            links=tuple(self._links.items())[:REQUIREMENTS_MAX],
            variables_read=_hash_of(referred) if referred else "",
            serves_views=not self._calls_set_id,
            calls_set_id=self._calls_set_id or self._has_privileged_build,
            usage=self._usage(commands[0], code) if commands else "",
            is_tools_only=is_all_read and self._is_tools_only and not loads_packages,
            features=processor_features(),
            staying=self._shell.staying,
        )
        data = self._variables_data(referred)
        store = self._site.contents
        files = [keep_profile(store, VARIABLES_NAME, data)] if stores and data else []
        is_for_processor = not submitter.is_tools_only and any(
            builds_for_processor(command, self._tree.top, self._environ, code.variables)
            for command in commands[:COMMANDS_MAX]
        )
        survey = Survey(submitter, files, self._absent)
        return survey._replace(is_for_processor=is_for_processor)

    # --- programs ---------------------------------------------------------------------

    def _usage(self, command: str, code: Code) -> str:
        """Return a hash of what decides which programs and modules a line loads."""
        names = {*self._called, *self._builds}
        loads_modules = self._interprets or (code.is_run and not code.is_compiled)
        texts = [command, *code.texts.values()] if loads_modules else []
        modules = {m for text in texts for m in _LOADING.findall(text[:LOADING_CHARS])}
        places = [t for t in self._required if t.startswith((ENVIRONMENT, PATH))]
        parts = sorted(names - COMMON or names), sorted(modules), sorted(places)
        return sha256(ascii(parts).encode()).hexdigest()[:HASH_CHARS]

    def _read(self, called: CalledPrograms, sets_locale: bool) -> None:
        self._called.update(called.names)
        self._runs_files |= called.may_run_files
        self._is_tools_only &= called.is_tools_only
        for name, is_certain in called.names.items():
            self._interprets |= known_programs.program_of(name) in WITH_MODULES
            certainty = None if name in called.probed else is_certain
            if "/" not in name:
                self._add_named(name, certainty, sets_locale)
            elif self._add_environment(name, is_sourced=False):
                continue
            elif not name.startswith(("/", "~")):
                self._add_sent(name)
            elif INSTALLED in name or not is_inside(self._tree, name):
                self._add_installed(name, certainty)
            else:
                self._add_sent(name)
        for path in called.sourced:
            self._add_environment(path, is_sourced=True)

    def _add_named(self, name: str, certainty: bool | None, sets_locale: bool) -> None:
        if probing.is_function(name, self._environ):
            self._is_tools_only = False
            return
        folders = self._environ.get("PATH", "").split(os.pathsep)
        if any(not folder.startswith("/") for folder in folders):
            here = [os.path.join(self._tree.top, f) for f in folders if f[:1] != "/"]
            if probing.find_program(name, {"PATH": os.pathsep.join(here)}):
                return  # It is a file of the directory, wherever the task runs.
        needs = list(dependencies_of(name, self._environ, self._tree))
        needs = [
            text for text in needs if not (sets_locale and text.startswith(LOCALE))
        ]
        self._required.update(dict.fromkeys(needs))
        if not any(text.startswith(ENVIRONMENT) for text in needs):
            self._add_installed(name, certainty)

    def _add_installed(self, name: str, certainty: bool | None) -> None:
        """Require a program. A `certainty` of None: only if the caller has it."""
        path = probing.find_program(name, self._environ)
        text = requirement(PROGRAM, name)
        if path:
            self._required[text] = None
            self._add_build(name)
            with suppress(OSError):
                status = os.stat(path)
                self._calls_set_id |= bool(status.st_mode & 0o6000 and os.geteuid())
        elif certainty is not None:
            self._absent[text] = certainty or self._absent.get(text, False)

    def _add_build(self, name: str) -> None:
        with suppress(OSError):
            path = probing.find_program(name, self._environ)
            self._builds[name] = likeness.build_of(path)
            mode = os.stat(path).st_mode
            is_privileged = is_set_id(mode) or has_capabilities(path, mode)
            self._has_privileged_build |= is_privileged and os.geteuid() != 0

    def _add_sent(self, name: str) -> None:
        """Require what an executable of the directory needs."""
        try:
            location = self._tree.locate(name)
        except Outside:
            return
        if not location.is_file:
            return
        for text in probing.requirements_of_file(self._tree.full(location.path)):
            kind, subject = split_requirement(text)
            if kind == PROGRAM and "/" not in subject:
                self._add_named(subject, False, False)
            elif kind == PROGRAM:
                self._add_installed(subject, False)
            elif probing.meets(text, self._environ):
                self._required[text] = None
            elif kind == ARCHITECTURE:  # It was built for the other machines.
                self._absent[text] = False

    def _add_environment(self, name: str, is_sourced: bool) -> bool:
        """Require the environment of a path such as .venv/bin/python, if it is in one.

        An environment works only at its own path, so a workspace gets a link to it.
        """
        parent = os.path.dirname(os.path.normpath(name))
        relative, last = os.path.split(parent)
        top = os.path.join(self._tree.roots[0], os.path.expanduser(relative))
        if last != "bin" or not probing.is_environment(top):
            return False
        is_whole = relative in self._whole
        if is_whole and not is_sourced:
            return False
        self._required[requirement(ENVIRONMENT, os.path.normpath(top))] = None
        if relative and is_inside(self._tree, relative) and not is_whole:
            path = os.path.normpath(self._tree.relative(relative))
            if path not in (".", ".."):
                self._links[path] = os.path.normpath(top)
        return True

    # --- variables --------------------------------------------------------------------

    def _referred(self, names: Iterable[str]) -> dict[str, str]:
        """Return those of the variables that the tasks have from the caller."""
        variables = self._shell.sent
        return {
            name: variables[name]
            for name in names
            if name in variables and name not in self._given
            if not OF_ONE_MACHINE.fullmatch(name)
        }

    def _variables_data(self, referred: Collection[str]) -> bytes:
        """Return the variables as a content, or b'' if the tasks get none."""
        values = self._shell.sent
        paths = values.keys() & {*referred, *MODULE_PATHS}
        moved = {name: self._redirected(values[name]) for name in paths}
        moved = {name: text for name, text in moved.items() if text != values[name]}
        return _encoded(tuple(values.items()), tuple(moved.items())) if values else b""

    def _redirected(self, value: str) -> str:
        """Redirect the absolute paths inside the directory, like those of the line."""
        paths = value.split(os.pathsep)
        for index, path in enumerate(paths):
            if path.startswith("/") and is_inside(self._tree, path):
                rest = self._tree.relative(path)
                paths[index] = profile.WORKSPACE_MARK + (rest and "/" + rest)
        return os.pathsep.join(paths)


@lru_cache(maxsize=1)  # Calls come in series.
def _encoded(values: Pairs, redirected: Pairs) -> bytes:
    return profile.encode(profile.Variables(dict(values), dict(redirected)))


def _commonness(name: str) -> tuple[bool, bool, str]:
    """Order programs so that those which take longest to fetch come first."""
    program = known_programs.program_of(name)
    return program in COMMON, program not in WITH_MODULES, name


def _hash_of(variables: Mapping[str, str]) -> str:
    return sha256(canonical(variables).encode("ascii")).hexdigest()[:HASH_CHARS]


def keep_profile(store: ContentStore, name: str, data: bytes) -> File:
    """Store one of the contents that describe the caller, unless it is there."""
    digest = digest_of(data)
    if not store.renew(digest, len(data)):
        store.keep([data], len(data))
    return File(name, digest, len(data), 0o600)
