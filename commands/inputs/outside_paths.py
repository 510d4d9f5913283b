"""Finding the paths outside its directory that a call contains. Blocks on the disk.

Without a full view, such a path leads to the worker's files instead of the caller's,
and nothing would notice that. So these paths decide where the tasks may run
(cluster/scheduling/rules/way_rules.py).

Code is searched with regular expressions, not parsed. A false match only keeps some
machines from the job, or makes a machine without views run it directly. A match that
counts as certain can make the add refuse the line, so that takes more evidence.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from typing import Collection, Iterable, Mapping, Sequence

from commands.bash.mentions import Extent, Mention
from commands.software.code_variables import is_program, is_shell_code
from commands.software.dependencies import is_inside
from commands.software.searches import once_per_text
from leoronic.shared.tree import Tree
from node.contents import git_links
from node.software import likeness
from node.view import places
from records.compat import NamedTuple
from records.submitter import SAME_FILE, SHARED_HOME, Submitter, requirement

PATHS_MAX = 20  # paths that a worker must look for; each task's record lists them
NEIGHBOURS_MAX = 3  # such paths from one folder; the values of a map may name many
IN_CODE_MAX = 200  # paths in OutsidePaths.in_code
PATH_CHARS_MAX = 1000  # A longer word is not taken for a path.
FOLDERS_MAX = 2000  # folders that are tried as repositories, nearest the top first
# Every machine has its own files in the first folders, except within the second ones.
MACHINE_FOLDERS = places.NODES_FOLDERS
USER_FOLDERS = ("/dev/shm", "/run/media")

# A comment: a line that starts with `#` or `//`, except `#include`, or a final ` #
# note` without quotes.
_COMMENT = re.compile(r"(?m)^[ \t]*(?:#(?!include)|//).*|\s#\s[^\n\"']{0,200}$")
# The rest of a path, up to a space, a quote, an operator or a substitution: the `a/b`
# of `a/b;c`.
_REST = r"[^\s\"'`;|&<>(),:$%{}\\]{0,200}"
# A path that starts in the parent directory: `../data/a.csv`, also in `-I../include`.
_UP = re.compile(rf"(?:(?<![\w.])|(?<=\s-[A-Z]))\.\./{_REST}")
# The parent directory with no name after it: `".."`, `$dir/..`, `os.pardir`, or the
# folder above that of a file, as in `Path(__file__).parent.parent`.
_BARE_UP = re.compile(
    r"""["']\.\.["']|/\.\.(?![\w./])|\bos\.pardir\b|\.parents\["""
    r"|(?:\.parent|cwd\(\))\.parent\b|dirname\W{1,4}(?:os\.(?:path\.)?)?(?:dirname|getc?wd)"
)
# The parent of a path that a command prints: `$(dirname "$f")/../x`.
_COMPUTED_UP = re.compile(r"""[)`]"?/\.\.(?![\w.])""")  # as in $(dirname "$f")/../x
# The parent directory as a word of a shell script: `cd ..`, `top=..` or `-I..`.
_SHELL_UP = re.compile(r"(?:[\s=]|\s-[A-Z])\.\.(?![^\s;|&)])")
# The home directory in any language: `$HOME`, `"HOME"`, `~/x`, `~ann/x`, `x=~/y`,
# `expanduser("~")` or `Path.home()`.
_HOME = re.compile(
    r"""[$"'{(.]HOME\b|(?<![^\s"'(<>:-])~\w{0,32}/|\w=~/|["']~["']\)|\bPath\.home\("""
)
# The home directory itself in a shell script: `ls ~`, or `cd` without an argument. A ~
# before a slash or a quote does not match: in `$1 ~ /x/` it is an operator of awk.
_SHELL_HOME = re.compile(
    r"""(?m)(?:\s|\w=)~(?=[\s;|&)]|$)(?![ \t]*[/"])|\bcd[ \t]*(?:[;&]|$)"""
)
# An absolute path that starts a word, or follows `<`, `:-` or an option: `/data/a`,
# `${x:-/data}` or `-I/opt/include`. The slashes in `a/b` and `$(pwd)/b` do not match.
_ABSOLUTE = re.compile(
    rf"""(?:(?<![\w./$}})*~<\]-])|(?<=\s<)|(?<=:-)|(?<=\s-[A-Z]))/\w{_REST}"""
)
# An absolute path in quotes, which may contain spaces: `open("/data/my file")`.
_QUOTED_ABSOLUTE = re.compile(r"""(?<=[\s(=,]["'])/\w[^"'\n$%{]{1,200}""")
# A path in quotes that starts with ../ or ~/, and may contain spaces: `"../my file"`.
_QUOTED_RELATIVE = re.compile(r"""(?<=["'])(?:\.\.|~)/[^"'\n$%{]{1,200}""")
# The path that follows a match of _HOME, as group 1: the `/data` of `"${HOME}"/data`.
_AFTER_HOME = re.compile(r"[})\"]{0,100}([\w./+-]{0,200})")
# The variable HOME and a slash, which mean the same as ~/: `$HOME/` or `${HOME}"/`.
_HOME_VARIABLE = re.compile(r'\$[{(]?HOME[})]?"?/')
# A path in the home directory: `~/data/a.csv`.
_IN_HOME = re.compile(rf"(?<!\w)~/{_REST}")
# A command after which relative paths start elsewhere: `cd src` or `pushd src`.
_CHANGES_DIRECTORY = re.compile(r"\b(?:cd|pushd)\s")
# A character that makes a path a pattern, such as the `*` of `*.csv`.
_WILDCARD = re.compile(r"[*?\[]")
# A call of git that uses an existing repository: `git log` or `["git", "diff"]`, but
# not `git clone`.
_GIT = re.compile(
    r"(?:(?<![\w./-])|(?<=/bin/))git[\"', ]+(?!clone|init|ls-remote|--version)[\w-]"
)
# A setting of git that says when to prune: `reflogExpire = never`.
_GIT_EXPIRY = re.compile(rb"(?im)^\s*\w*expire\w*\s*=")
GIT_SETTINGS = (".gitconfig", ".config/git/config")  # within ~


class _Implied(NamedTuple):
    """The uses of the home directory and of git in a command line or in code."""

    in_home: Sequence[str]  # what follows each mention of the home directory
    has_bare_home: bool  # A shell script uses the home directory itself.
    runs_git: bool


class _InCode(NamedTuple):
    """The outside paths in the text of one file, whether or not they exist."""

    implied: _Implied
    upward: Sequence[str]  # paths that begin with ../
    has_bare_parent: bool  # It uses .. with no name after it.
    absolute: Sequence[str]


def _implied_by(text: str, is_shell: bool) -> _Implied:
    rests = (_AFTER_HOME.match(text, found.end()) for found in _HOME.finditer(text))
    is_bare = is_shell and bool(_SHELL_HOME.search(text))
    return _Implied(
        in_home=[rest[1] for rest in rests if rest],
        has_bare_home=is_bare,
        runs_git=bool(_GIT.search(text)),
    )


@once_per_text
def _search(file: str, code: str) -> _InCode:
    is_shell = is_shell_code(file, code)
    code = _COMMENT.sub("", code)
    bare_parent = _BARE_UP.search(code) or (is_shell and _SHELL_UP.search(code))
    absolute = _QUOTED_ABSOLUTE.findall(code) + _ABSOLUTE.findall(code)
    return _InCode(
        implied=_implied_by(code, is_shell),
        upward=list(dict.fromkeys(_UP.findall(code))),
        has_bare_parent=bool(bare_parent),
        absolute=list(dict.fromkeys(absolute)),
    )


class OutsidePaths:
    """Collects the outside paths of one call's commands, lists and code.

    `home` is what ~ stands for.
    """

    def __init__(self, tree: Tree, home: str, commands: Iterable[str]) -> None:
        self._tree = tree
        self._home = home.rstrip("/")
        self._above = ""  # a path that leads out of the directory through ..
        self._is_certain = False  # whether the tasks are sure to need that path
        self._home_as = ""  # how the home directory is spelled, if it is
        self._paths: dict[str, None] = {}
        self.in_code: dict[str, None] = {}  # absolute paths from code and from lists
        self.is_reading_line = True  # False once the words of the line are all added
        self._runs_git = False
        self._examined: dict[str, set[str]] = {}  # absolute paths, by their folders
        lines = "\n".join(commands)
        self._changes_directory = bool(_CHANGES_DIRECTORY.search(lines))
        self._add_implied(_implied_by(lines, is_shell=False))
        is_bare = _BARE_UP.search(lines) and not self._changes_directory
        if is_bare or _COMPUTED_UP.search(lines):
            self._add_above("..", is_certain=False)

    def applied_to(self, submitter: Submitter) -> Submitter:
        """Return a submitter with all that was found."""
        home = self._home_as
        if home:
            home = requirement(SHARED_HOME, likeness.place_of(self._home) or "-", home)
        paths = tuple(self._paths)[:PATHS_MAX]
        return submitter._replace(above=self._above, home=home, paths=paths)

    @property
    def needed_above(self) -> str:
        """A path through .. that the tasks are sure to use, or ''."""
        return self._above if self._is_certain else ""

    def add_mention(self, mention: Mention, is_listed: bool = False) -> None:
        """Take in a word of the line or of a variable, or a name in a list."""
        path = mention.path
        is_guess = mention.extent is Extent.GUESS
        if len(path) > PATH_CHARS_MAX or "\0" in path:
            return
        if path.startswith("~/") or (path == "~" and not is_guess):
            self._add_absolute(self._home + path[1:], "~")
        elif path.startswith("/"):  # A copy gets its own paths, but not in a list.
            if is_listed or not is_inside(self._tree, path):
                self._add_absolute(path, self._home)
        elif ".." in path and _leads_up(path) and not self._is_certain:
            exists = self._exists_above(path)
            is_argument = mention.extent is Extent.WHOLE and path.startswith("../")
            # After a cd, mentions.py also guesses the paths for the case that it fails.
            if exists or not (is_guess and self._changes_directory):
                self._add_above(path, exists or is_argument or mention.is_output)

    def add_code(self, file: str, code: str) -> None:
        """Take in the text of a file that the line runs."""
        found = _search(file, code)
        self._add_implied(found.implied)
        for path in found.upward:
            beside = os.path.join(os.path.dirname(file), path)  # as for an include
            is_near = not _leads_up(beside) and os.path.isfile(self._tree.full(beside))
            if self._exists_above(path) or not is_near:
                self._add_above(path, self._exists_above(path))
        if found.has_bare_parent:
            self._add_above("..", is_certain=False)
        for path in found.absolute:
            self._add_absolute(path, self._home)

    def add_settings(self, texts: Iterable[str]) -> None:
        """Take in texts from which a program may read the directory's real path."""
        if any(self._tree.top + "/" in text for text in texts):
            self._add_above(self._tree.top, is_certain=False)

    def add_repositories(
        self, sent: Collection[str], environ: Mapping[str, str]
    ) -> None:
        """Take in the outside paths that git would use, if the tasks run git.

        Call this after the line and its code have been added.
        """
        if not self._runs_git:
            return
        top = self._tree.top
        project = project_above(self._tree.top)
        if project:
            self._add_above(os.path.relpath(f"{project}/.git", top), is_certain=False)
        for name in environ.keys() & {"GIT_DIR", "GIT_WORK_TREE"}:
            self.add_mention(Mention(environ[name], Extent.ENTRY))
        if any(_sets_expiry(f"{self._home}/{name}") for name in GIT_SETTINGS):
            self._home_as = "~"
        folders = {os.path.dirname(p) for p in sent if ".git/" not in p}
        folders.update(p for p in sent if p.endswith(".git"))
        nearest = sorted(folders, key=lambda p: (p.count("/"), p))[:FOLDERS_MAX]
        for folder in (project or top, *map(self._tree.full, nearest)):
            for target, is_relative in git_links.links_of(folder):
                if not (is_relative and places.is_within(target, top)):
                    shown = os.path.relpath(target, top) if is_relative else target
                    self._add_above(shown, is_certain=False)

    def _add_implied(self, implied: _Implied) -> None:
        for rest in implied.in_home:
            self._add_absolute(f"{self._home}/{rest}", "~")
        if implied.has_bare_home:
            self._home_as = "~"
        self._runs_git |= implied.runs_git

    def _add_above(self, path: str, is_certain: bool) -> None:
        if not self._above or (is_certain and not self._is_certain):
            self._above = path
            self._is_certain = is_certain

    def _exists_above(self, path: str) -> bool:
        """Return whether the first name after the leading ../ of a path exists."""
        found = re.match(r"(?:\.\./)+(?!\.\.$)[^/]+", os.path.normpath(path))
        return found is not None and os.path.lexists(self._tree.full(found[0]))

    def _add_absolute(self, given: str, home_as: str) -> None:
        path = os.path.normpath(given)
        if self._tree.top.startswith(path + " ") and not os.path.lexists(path):
            if self.is_reading_line:
                return  # It may be the directory's own path, cut off at a space.
            path = self._tree.top
        if is_inside(self._tree, path) and not _is_software(path):
            self._add_above(path, is_certain=False)
            return
        if (
            not self.is_reading_line
            and len(self.in_code) < IN_CODE_MAX
            and _may_be_user_data(path)
        ):
            self.in_code[path] = None
        neighbours = self._examined.setdefault(os.path.dirname(path), set())
        is_in_home = bool(self._home) and places.is_within(path, self._home)
        if home_as == "~" or is_in_home:
            if self._home_as not in ("~", home_as) and not _is_software(path):
                self._home_as = home_as
        elif len(neighbours) < NEIGHBOURS_MAX and len(self._paths) < PATHS_MAX:
            wanted = _to_look_for(path)
            if wanted:
                neighbours.add(path)
                self._paths[wanted] = None


def spelled_in(code: str) -> list[str]:
    """Return the paths in some code that may lead out of its directory.

    One that goes on with a computed part, as `../in/page$n` does, becomes a pattern.
    """
    code = _HOME_VARIABLE.sub("~/", _COMMENT.sub("", code))
    paths = {}
    for pattern in (_UP, _IN_HOME, _QUOTED_RELATIVE, _QUOTED_ABSOLUTE, _ABSOLUTE):
        for found in pattern.finditer(code):
            goes_on = code.startswith(tuple("$%{"), found.end()) and found[0][-1] != "/"
            paths[found[0] + "*" if goes_on else found[0]] = True
    return list(paths)


def project_above(directory: str) -> str:
    """Return the top of the project around a directory, or ''."""
    for folder in reversed(list(places.descent(directory))):
        if any(os.path.exists(f"{folder}/{name}") for name in (".git", ".hg", ".svn")):
            return "" if folder == directory else folder
    return ""


def _sets_expiry(settings: str) -> bool:
    """Return whether a file of git settings says when to prune.

    Without that file, git might prune what the user wants to keep.
    """
    with suppress(OSError), open(settings, "rb") as file:
        return bool(_GIT_EXPIRY.search(file.read(git_links.FILE_BYTES_MAX)))
    return False


def _leads_up(path: str) -> bool:
    return (os.path.normpath(path) + "/").startswith("../")


def _may_be_user_data(path: str) -> bool:
    """Return whether a path may name the user's data.

    A pattern counts only in a scratch folder, since expanding it elsewhere may be slow.
    """
    if places.is_within_any(path, places.SCRATCH):
        return path not in places.SCRATCH
    return not (
        places.is_system(path) or places.is_nodes(path) or _WILDCARD.search(path)
    )


def _is_software(path: str) -> bool:
    """Return whether a path is a program or an environment; survey.py checks those."""
    return path.endswith("/bin/activate") or ("/bin/" in path and is_program(path))


def _to_look_for(path: str) -> str:
    """Return what a node must have for an absolute path to mean the same, or ''."""
    if places.is_within_any(path, MACHINE_FOLDERS):
        if not places.is_within_any(path, USER_FOLDERS):
            return ""
    if _WILDCARD.search(path) and not os.path.exists(path):
        path = os.path.dirname(_WILDCARD.split(path)[0])
    there = path
    while there.strip("/") and not os.path.exists(there):  # A task may create it.
        there = os.path.dirname(there)
    if not there.strip("/") or there in (
        *MACHINE_FOLDERS,
        *places.SCRATCH,
        *USER_FOLDERS,
    ):
        return ""
    with suppress(OSError):
        if os.path.isfile(there) and os.path.getsize(there):
            # A node's own scratch file of the same name would be an unrelated file.
            if places.is_within_any(there, places.SCRATCH):
                return there + SAME_FILE + likeness.place_of(there)
            return "" if _is_software(there) else there
        if there != path:
            return there
        with os.scandir(there) as names:
            if next(names, None) is not None:
                return there + "/"
    # What is empty in /tmp is a lock or scratch space, of which each node has its own.
    return "" if os.path.dirname(there) in places.SCRATCH else there
