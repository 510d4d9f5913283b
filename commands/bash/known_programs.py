"""What well-known programs do with their arguments. Pure.

The rules for choosing files work for any program. This knowledge only refines them:
which programs run code, which read the current directory without naming it, and for
which a word is not a path. Functions take the words of one simple command, in the
scanner's normal form.
"""

from __future__ import annotations

import re
from typing import Iterator, Sequence

from commands.bash import syntax
from commands.bash.scanner import MARKER, UNKNOWN, PlaceholderMatch, escape
from commands.bash.words import literal

SCRIPTS_MAX = 4  # levels of bash -c within bash -c


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


SHELLS = _names("bash sh dash zsh ksh ash")
# They run the command that follows their own options.
WRAPPERS = _names(
    "env time nice nohup timeout sudo exec command builtin stdbuf taskset ionice "
    "setsid chrt xargs parallel mpirun mpiexec valgrind strace ltrace xvfb-run busybox "
    "ccache"
)
# They run the file that they are given, or code from an option or standard input.
INTERPRETERS = SHELLS | _names(
    "source . python pypy ipython perl ruby node nodejs deno bun php lua luajit tclsh "
    "Rscript R julia octave matlab gnuplot java groovy scala guile racket sbcl runghc "
    "fish csh tcsh"
)
# They find their input in the directory, or follow includes from the files named.
BUILD_TOOLS = _names(
    "make gmake cmake ninja meson scons bazel autoreconf ctest just rake cargo rustc "
    "go mvn gradle ant sbt javac kotlinc dotnet npm npx yarn pnpm tsc pytest tox nox "
    "uv poetry pipenv mypy pylint snakemake nextflow jupyter papermill quarto cc c++ "
    "gcc g++ cpp clang clang++ gfortran nvcc mpicc mpicxx ghc cabal stack zig m4 "
    "latex pdflatex xelatex lualatex latexmk bibtex typst sphinx-build mkdocs doxygen "
    "povray openscad c89 c99 f77 f95"
)
# They treat a file as data even if it is a script.
DATA_TOOLS = _names(
    "cat tac wc head tail cp mv rm ln ls stat file touch chmod grep egrep fgrep rg sed "
    "awk gawk mawk sort uniq cut paste tr nl tee diff cmp comm patch tar zip gzip xz "
    "bzip2 zstd md5sum sha1sum sha256sum sha512sum cksum base64 od du find test [ "
    "echo printf basename dirname expand fold rev iconv install rsync for"
)
# Their arguments are text; they open no file and read no input.
PRINTERS = _names("echo printf expr seq sleep true false : exit yes basename dirname")
# A directory among their arguments must exist, but its contents do not matter.
DIRECTORY_ONLY = _names("mkdir mktemp realpath readlink df")
PLAIN_TOOLS = DATA_TOOLS | PRINTERS | DIRECTORY_ONLY
# For them a lone dot is a character, a filter or a destination.
DOT_IS_TEXT = PRINTERS | _names(
    "tr cut jq yq sed awk gawk mawk sort paste join cd pushd mv ln install read test ["
)
# Their paths belong to another machine.
REMOTE_TOOLS = _names("ssh scp sftp")
_CODE_SUFFIX = re.compile(
    r"\.(?:py|sh|bash|pl|rb|js|mjs|ts|php|lua|tcl|R|r|jl|m|c|cc|cpp|cu|f90|rs|go|java"
    r"|tex|ipynb|mk)$"
)
_INLINE_OPTION = {
    "python": "-[A-Za-z]*c",
    "pypy": "-[A-Za-z]*c",
    "perl": "-[a-z0-9]*[eE]",
    "php": "-r",
}
# Options whose value is the next word.
_LS_VALUES = re.compile(r"-[IP]|--(?:sort|hide|ignore|exclude|time-style|threshold)")
_GREP_VALUES = re.compile(
    r"-[a-zA-Z]*[ABCDdefm]|--(?:include|exclude(?:-dir|-from)?|regexp|file|max-count"
    r"|(?:after-|before-)?context|directories)"
)
_RG_VALUES = re.compile(_GREP_VALUES.pattern + r"|-[gtTj]|--(?:glob|type|sort)")
_RECURSIVE = re.compile(r"-[a-zA-Z]*[rR]|--(?:dereference-)?recursive|recurse$")
_PATTERN_OPTION = re.compile(r"-[a-zA-Z]*[ef]$|-[ef]|--regexp|--file(?:=|$)")
_FINDS_FILES = re.compile(
    r"glob|listdir|scandir|iterdir|walk|readdir|list\.files"
    r"|\b(?:system|subprocess|popen|shutil)\b"
    # A path that is neither a plain string nor an argument of the command.
    r"|\b(?:open|exists|isfile|getsize|stat|load\w{0,9}|read_\w{1,9}|Path)\((?!"
    r"""\)|open\(|sys\.|input\(|(?:'[^'$]{0,200}'|"[^"$]{0,200}") ?[,)])"""
    # Perl: open F, "part$i", -s $name and <*.txt>.
    r"|\bopen [^;]{0,200}\$|-[efs] \$|<[\w./]{0,200}\*[\w./*]{0,200}>"
)
_AWK_OPENS = re.compile(
    r"""(?:\bgetline[ \w]{0,40}<|>>) ?(?:[^" ]|"[^"]{0,200}" ?[\w$])"""
    r"|\bsystem ?\(|\| ?getline"
)
_LIST_OPTION = re.compile(
    r"--files0?-from.*|--check|--input-file.*|--from-file.*|concat|-@|@.+"
)


def program_of(word: str) -> str:
    """Return a program's name without its directory and version: python, gcc."""
    name = literal(word).rpartition("/")[2]
    plain = name.rstrip("0123456789.").rstrip("-")
    return plain if plain in INTERPRETERS or plain in BUILD_TOOLS else name


def invocations(words: Sequence[str]) -> Iterator[Sequence[str]]:
    """Yield the command without its wrappers, and the commands of find -exec."""
    start = 0
    while start < len(words) and program_of(words[start]) in WRAPPERS:
        start = _after_wrapper(words, start)
    yield words[start:] or words
    for index, word in enumerate(words[:-1]):
        if word in ("-exec", "-execdir"):
            yield words[index + 1 : index + 20]


def _after_wrapper(words: Sequence[str], start: int) -> int:
    """Skip a wrapper and its options, numbers and NAME=VALUE arguments."""
    index = start + 1
    while index < len(words) and re.match(r"[-\d%@]|\w+=|\\?\{|[A-Z]+$", words[index]):
        index += 1
    return index


def inline_code(words: Sequence[str]) -> str | None:
    """Return the code of python -c, perl -e and the like, or None."""
    program = program_of(words[0])
    if program not in INTERPRETERS:
        return None
    usual = "-[a-z]*c[a-z]*" if program in SHELLS else "-[a-z]*e|--eval|-p"
    option = re.compile(_INLINE_OPTION.get(program, usual))
    previous = ""
    for word in words[1:]:
        if option.fullmatch(previous):
            return literal(word)
        if not word.startswith(("-", "+")) and not previous.endswith(("o", "O")):
            break  # a script; the options after it are its own
        previous = word
    return None


def input_text(command: syntax.Command) -> str | None:
    """Return the here-document or here-string of a command, or None."""
    texts = [item.word for item in command.redirections if item.is_text]
    return literal(texts[-1]) if texts else None


def _shell_script(command: syntax.Command) -> str | None:
    if not command.words:
        return None
    for words in invocations(command.words):
        program = program_of(words[0])
        if program == "eval":
            return " ".join(map(literal, words[1:]))
        if program in SHELLS:
            return inline_code(words) if operands(words) else input_text(command)
    return None


def inner_line(command: syntax.Command) -> syntax.CommandLine | None:
    """Parse the text that a command hands to a shell: bash -c TEXT, eval TEXT."""
    script = _shell_script(command)
    if not script:
        return None
    markers = MARKER.finditer(script)
    return syntax.parse(
        script, {m.start(): PlaceholderMatch(m.end(), m[0]) for m in markers}
    )


def lines_within(
    line: syntax.CommandLine, depth: int = 0
) -> Iterator[syntax.CommandLine]:
    """Yield a line, then the lines that it hands to other shells, outermost first."""
    yield line
    if depth >= SCRIPTS_MAX:
        return
    for command in line.commands:
        inner = inner_line(command)
        if inner is not None:
            yield from lines_within(inner, depth + 1)


def operands(words: Sequence[str]) -> list[str]:
    """Return the arguments that do not look like options."""
    return [word for word in words[1:] if not word.startswith("-")]


def is_only_asking(words: Sequence[str]) -> bool:
    """Return whether a program is only asked for its version or its help."""
    return len(words) == 2 and words[1] in ("--version", "-version", "-V", "--help")


def looks_like_code(path: str) -> bool:
    """Return whether a file's name says that it is source code."""
    return _CODE_SUFFIX.search(path) is not None


def reads_current_directory(words: Sequence[str]) -> bool:
    """Return whether a command reads the directory it is in without naming it."""
    program = program_of(words[0])
    if is_only_asking(words):
        return False
    if program in ("ls", "dir", "vdir", "du", "tree"):
        return all(word.isdigit() for word in _without_options(words, _LS_VALUES))
    if program == "find":
        return len(words) == 1 or re.match(r"[!(]|-\w\w", words[1]) is not None
    if program == "git":
        return operands(words)[:1] not in (["clone"], ["init"], ["ls-remote"])
    if program not in ("grep", "egrep", "fgrep", "rg"):
        return False
    is_recursive = program == "rg" or any(map(_RECURSIVE.match, words[1:]))
    has_pattern_option = any(map(_PATTERN_OPTION.match, words[1:]))
    count = len(
        _without_options(words, _RG_VALUES if program == "rg" else _GREP_VALUES)
    )
    return is_recursive and count < (1 if has_pattern_option else 2)


def _without_options(words: Sequence[str], takes_value: re.Pattern[str]) -> list[str]:
    """Return the operands, but not those that are the values of options."""
    pairs = zip(words, words[1:])
    rest = [word for before, word in pairs if not takes_value.fullmatch(before)]
    return operands([words[0], *rest])


def finds_files_itself(code: str) -> bool:
    """Return whether inline code may use files that it does not name in full."""
    return _FINDS_FILES.search(code) is not None


def takes_names_from_data(words: Sequence[str]) -> bool:
    """Return whether a command opens files whose names it reads from a list."""
    programs = {program_of(word) for word in words[:4]}
    if programs & {"xargs", "parallel", "read", "mapfile", "readarray", "cpio"}:
        return True
    if program_of(words[0]).endswith("sum") and "-c" in words:
        return True
    if "tar" in programs and "-T" in words:
        return True
    return any(_LIST_OPTION.fullmatch(word) for word in words[1:])


def words_completed_by_xargs(words: Sequence[str]) -> list[str]:
    """Return the arguments after xargs -I TEXT that have TEXT in them, as unknown."""
    if "xargs" not in map(program_of, words[:4]):
        return []
    for index, (word, following) in enumerate(zip(words, words[1:])):
        if word.startswith(("-I", "-i")):
            text = literal(word[2:] or (following if word == "-I" else "{}"))
            later = (literal(each) for each in words[index + 1 :])
            split = (each.split(text) for each in later if text and text in each)
            return [UNKNOWN.join(map(escape, pieces)) for pieces in split]
    return []


def is_awk_opening_files(words: Sequence[str]) -> bool:
    """Return whether an awk program opens files whose names it computes."""
    is_awk = program_of(words[0]) in ("awk", "gawk", "mawk")
    return is_awk and any(_AWK_OPENS.search(literal(word)) for word in words[1:])


def expands_patterns_itself(words: Sequence[str]) -> bool:
    """Return whether a program treats even a quoted * as a glob."""
    program = program_of(words[0])
    is_magick = program in ("convert", "magick", "mogrify", "montage", "identify")
    return (
        is_magick or program == "compgen" or (program == "ffmpeg" and "glob" in words)
    )


def changes_directory(words: Sequence[str]) -> bool:
    """Return whether a command may use its paths from another directory."""
    program = program_of(words[0])
    if program in ("cd", "pushd", "ln") or "-C" in words or "/" in words[0]:
        return True
    return program in INTERPRETERS or program in BUILD_TOOLS
