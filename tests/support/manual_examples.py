"""Reading the examples of the manual, and the two forms of the command in them.

`leoronic` is a function after `source leoronic_utilities`, unless a program of that
name is on the PATH. The program is the stricter form, since it sees only what the shell
exports.
"""

import re
import shutil

from tests.support.helpers import CHECKOUT


def _by_heading(page):
    sections = re.split(r"\n##+ ", (CHECKOUT / page).read_text("utf-8"))
    return dict(section.split("\n\n", 1) for section in sections[1:])


MORE_RECIPES = _by_heading("docs/recipes.md")
GUIDE = {**_by_heading("docs/guide.md"), **MORE_RECIPES}
TYPES = {"function": "function", "program": "file"}  # what `type -t leoronic` prints
# The terms of the reference, which the everyday path does without.
JARGON = re.compile(
    r"\b(view|void|workspace|dummy|dummie|placeholder|trace|pack|stub|caller|submitter"
    r"|withheld|leader|grant|state directory)s?\b"
)


def install_program(prefix, folder=CHECKOUT):
    """Make PREFIX/bin/leoronic as a package does, for the program in a folder."""
    for name in ("bin", "share"):
        (prefix / name).mkdir(parents=True, exist_ok=True)
    shutil.copy(str(CHECKOUT / "packaging/bin/leoronic"), str(prefix / "bin"))
    (prefix / "share/leoronic").symlink_to(folder)


def remove_program(prefix):
    (prefix / "bin/leoronic").unlink()
    (prefix / "share/leoronic").unlink()


def fenced(kind, text):
    return re.findall(r"^```%s\n(.*?)^```$" % kind, text, re.MULTILINE | re.DOTALL)


def examples(text):
    """Return each command of a page with its output. `> ` continues a command."""
    steps = []
    for line in "".join(fenced("console", text)).splitlines():
        if line.startswith("$ "):
            steps.append([line[2:], ""])
        elif line.startswith(">") and line[1:2] in ("", " "):
            steps[-1][0] += "\n" + line[2:]
        else:
            steps[-1][1] += line + "\n"
    return steps


def normal(text):
    """Remove what differs between runs and between machines."""
    text = re.sub(r"\b(\d+)-[0-9a-f]{8}\b", r"\1-ID", text)
    text = re.sub(r"\bleoronic-[0-9a-f]{12}-", "leoronic-HEX-", text)
    text = re.sub(r"\b\d+ cores?\b", "N cores", text)
    text = re.sub(r"\b[\d.]+[KMGT]\b", "SIZE", text)
    text = re.sub(r"\b\d+(\.\d+)?s\b", "Ns", text)
    text = text.replace("peak memory not measured", "peak memory SIZE")
    # bash 5.1 counts from 1 or 0 here, and prints one more line
    text = re.sub(r"\bline [01]:", "line N:", text)
    text = re.sub(r".*syntax error: unexpected end of file\n", "", text)
    return " ".join(text.split())
