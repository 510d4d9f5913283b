"""The manual is true: its tables match the code, and its examples print what they show.

The `console` blocks of each page are typed into one bash, in an empty directory, beside
a node called old1. Line breaks, ids, times and sizes are ignored in the comparison.
The README's need three machines; see lab/setup/test_readme.py.
"""

import ast
import os
import re
import socket
import subprocess
from shlex import quote

import pytest

import conditions
from node import program, wire
from node.config import node_settings
from node.update import FORMER_FILES
from tests.support.clusters.nodes import Member
from tests.support.helpers import CHECKOUT
from tests.support.manual_examples import (
    GUIDE,
    JARGON,
    examples,
    fenced,
    install_program,
    normal,
)
from tests.support.tiers import extra

PATHS = [CHECKOUT / name for name in ("README.md", "CHANGELOG.md", "tests/README.md")]
PATHS += sorted(CHECKOUT.glob("docs/**/*.md"))
PAGES = {str(p.relative_to(CHECKOUT)): p.read_text(encoding="utf-8") for p in PATHS}
README_LINES_MAX = 120
GUIDE_WORDS_MAX = 3000  # twenty minutes
# The scope is frozen, so a new rule should replace an old one.
WORDS_MAX = {
    ("docs/reference/",): 30_500,
    ("docs/performance.md", "docs/developers/benchmarks.md"): 3100,
}
CONTRIBUTING = "docs/developers/contributing.md"
INDEXES = "README.md", "docs/reference/README.md", "docs/developers/internals.md"
DEVELOPERS_PAGES = [page for page in PAGES if page.startswith("docs/developers/")]
FUNCTIONS_SHOWN = {
    "README.md": [  # the original interface
        "leoronic_" + verb
        for verb in "add_task get_output get_output add_tag add_task wait".split()
        + ["get_all_files"]
    ],
    "docs/reference/install.md": ["leoronic_run"],  # where the functions are explained
    "CHANGELOG.md": ["leoronic_stop"],  # typed in version 1.0
    "docs/developers/changes.md": ["leoronic_count"] * 3,  # source code
}
EXAMPLE_FILES = {"commands/tasks/count.py", "leoronic.py", "re.py", "train.py"}


def first_cells(page):
    return re.findall(r"^\| `?([^|`]+?)`? \|", PAGES[page], re.MULTILINE)


def test_the_readme_is_short_and_with_the_indexes_lists_every_page():
    assert PAGES["README.md"].count("\n") <= README_LINES_MAX
    listed = {
        os.path.normpath(os.path.join(os.path.dirname(index), path))
        for index in INDEXES
        for path in re.findall(r"\]\(([\w./-]+)\)", PAGES[index])
    }
    assert set(PAGES) - listed == {"README.md"}


def test_the_guide_is_short_and_each_section_begins_with_something_to_type():
    assert len(PAGES["docs/guide.md"].split()) <= GUIDE_WORDS_MAX
    starts = "```sh\n", "```console\n$ "
    assert [name for name, text in GUIDE.items() if not text.startswith(starts)] == []


@pytest.mark.parametrize("paths", WORDS_MAX)
def test_the_reference_and_the_figures_stay_short(paths):
    texts = [text for page, text in PAGES.items() if page.startswith(paths)]
    assert sum(len(text.split()) for text in texts) <= WORDS_MAX[paths]


def test_the_readme_and_the_guide_need_no_term_of_the_reference():
    text = re.sub(r"\]\(.*?\)", "", PAGES["README.md"] + PAGES["docs/guide.md"])
    assert JARGON.findall(text) == ["view"]  # where the guide says what it is called


def texts_of_the_program():
    for name in program.list_files():
        if name.endswith(".py"):
            nodes = ast.walk(ast.parse((CHECKOUT / name).read_text("utf-8")))
            yield from (
                v for n in nodes for _, v in ast.iter_fields(n) if type(v) is str
            )
    yield (CHECKOUT / "leoronic_utilities").read_text()


@pytest.mark.medium
def test_the_program_has_the_words_of_every_listed_message():
    source = "\n".join(texts_of_the_program())
    cells = re.findall(r"(?m)^\| (`.*?) \|", PAGES["docs/reference/messages.md"])
    messages = re.findall("`(.*?)`", "".join(cells))
    parts = re.split(r"\b[A-Z]+\b|\.\.\.|[:,\n]", "\n".join(messages))
    assert messages and [part for part in parts if part.strip() not in source] == []


def test_every_page_that_the_program_names_exists():
    names = [name for name in program.list_files() if not name.endswith(".png")]
    text = "".join((CHECKOUT / name).read_text("utf-8") for name in names)
    assert set(re.findall(r"\bdocs/[\w/-]+\.md", text)) <= {*PAGES, *FORMER_FILES}


def test_the_protocol_table_has_all_kinds_of_frames():
    (listing,) = fenced("protocol", PAGES["docs/developers/links.md"])
    shown = re.findall(r"^ ?(\d+)  ([A-Z]+) ", listing, re.MULTILINE)
    assert shown == [(str(n), kind) for n, kind in enumerate(wire.KINDS)]


def test_the_settings_are_those_that_are_read(tmp_path):
    bare = node_settings.read_settings({"HOME": str(tmp_path)}, "/nowhere")
    names = re.findall(r"^  (LEORONIC_\w+)", node_settings.help_table(bare, 1, 1), re.M)
    shown = [
        cell
        for cell in first_cells("docs/reference/machines.md")
        if "LEORONIC_" in cell
    ]
    assert shown == [*names, "LEORONIC_PYTHON"]  # which the launcher reads
    for name in ("PORT", "NICE"):
        row = "| LEORONIC_%s | `%s` |" % (name, getattr(bare, name.lower()))
        assert row in PAGES["docs/reference/machines.md"]


def test_the_conditions_are_the_grammar():
    cells = first_cells("docs/reference/tasks.md")
    shown = [cell for cell in cells if cell.startswith(("queue:", "worker:"))]
    assert sorted(shown) == sorted(conditions.HELP)


@pytest.mark.parametrize("page", PAGES)
def test_commands_have_one_spelling(page):
    functions = re.findall(r"(?<![.\w])leoronic_(?!utilities)[a-z]\w*", PAGES[page])
    assert functions == FUNCTIONS_SHOWN.get(page, [])


def test_every_verb_that_is_mentioned_exists():
    source = (CHECKOUT / "leoronic_utilities").read_text()
    real = set(re.findall(r"^leoronic_([a-z]\w*)\(\)", source, re.MULTILINE))
    text = "".join(PAGES.values())
    mentioned = set(re.findall(r"(?m)(?:^ *|`|[$|;] )leoronic ([a-z]\w*)", text))
    assert mentioned - real <= {"help", "join", "update", "borrow"}  # the launcher's
    assert real - mentioned <= set(re.findall(r"\| \[(\w+)\]", text))  # other names


def test_the_readme_starts_with_two_commands_and_then_the_original_interface():
    readme = PAGES["README.md"]
    opening = readme.split("\n## ")[0]
    assert opening.count("\n") < 24 and "no head node" in opening
    assert "\nbash leoronic map " in opening and "\nbash tests/run " in opening
    topics = "ghost.py", "hello world", "tag has_gpu", "get_all_files", "leoronic join"
    places = [readme.index(text) for text in (*topics, "## Speed", "| Slurm |")]
    assert places == sorted(places)


def test_the_readmes_speeds_are_those_of_the_page_on_performance():
    table = PAGES["docs/performance.md"].split("\n## ")[1].split("\n\n")[2]
    rows = [line.split("|") for line in table.splitlines()[2:]]
    compared = [row for row in rows if row[3].strip()]
    times = [(row[1].split()[0], row[2].strip(), row[3].strip()) for row in compared]
    shown = re.findall(r"(?m)^\| (\d+) .*\| (\d+) s \| (\d+) s \|$", PAGES["README.md"])
    assert len(times) == 4 and shown == times


def test_links_lead_somewhere():
    for page, text in PAGES.items():
        for path, anchor in re.findall(r"\]\(([\w./-]*)(?:#([\w-]+))?\)", text):
            target = (CHECKOUT / page).parent / path if path else CHECKOUT / page
            assert target.exists(), (page, path)
            if anchor:
                headings = re.findall(r"^#+ (.*)$", target.read_text("utf-8"), re.M)
                anchors = [re.sub(r"[^\w -]", "", text).lower() for text in headings]
                assert anchor in [a.replace(" ", "-") for a in anchors], (page, anchor)


def test_the_page_on_tests_names_real_files_and_options():
    text = PAGES["tests/README.md"]
    for name in re.findall(r"`([\w/]+(?:\.py|\.txt|/))`", text):
        assert (CHECKOUT / "tests" / name).exists(), name
    usage = subprocess.check_output(["bash", str(CHECKOUT / "tests/run"), "--help"])
    for option in re.findall(r"bash tests/run (--\w+)", text):
        assert option in usage.decode()


def test_every_python_file_that_is_mentioned_exists():
    sources = [name for name in program.list_files() if name.endswith(".py")]
    tests = [str(p.relative_to(CHECKOUT)) for p in CHECKOUT.glob("tests/**/*.py")]
    texts = {name: (CHECKOUT / name).read_text("utf-8") for name in sources}
    texts.update((page, PAGES[page]) for page in DEVELOPERS_PAGES)
    missing = {
        (name, path)
        for name, text in texts.items()
        for path in re.findall(r"(?<![\w/{}*.\"'-])(?:\w+/)*\w+\.py\b", text)
        if not any(("/" + real).endswith("/" + path) for real in sources + tests)
    }
    assert {pair for pair in missing if pair[1] not in EXAMPLE_FILES} == set()


def test_contributing_begins_with_ten_files_and_a_diagram_in_two_screens():
    opening = PAGES[CONTRIBUTING].partition("## The layers")[0]
    assert opening.count("\n") <= 2 * 24
    files = re.findall(r"(?m)^\d+\. `(.*?)`: ", opening)
    assert len(files) == 10 and all((CHECKOUT / name).is_file() for name in files)
    (diagram,) = fenced("text", opening)
    assert max(map(len, diagram.splitlines())) <= 80


def test_contributing_lists_every_folder():
    (tree,) = fenced("tree", PAGES[CONTRIBUTING])
    assert max(map(len, tree.splitlines())) <= 80
    packages = [p.parent for p in CHECKOUT.glob("[a-z]*/**/__init__.py")]
    folders = {p.name for p in packages if CHECKOUT / "tests" not in p.parents}
    folders.remove("snakemake_executor_plugin_leoronic")  # It is named under python/.
    folders |= {"docs", "packaging", "python"}  # These are no packages.
    assert set(re.findall(r"(\w+)/", tree)) == folders


def test_the_page_on_tests_lists_every_folder():
    parents = "tests", "tests/support", "tests/system", "tests/lab"
    folders = [path for top in parents for path in CHECKOUT.glob(top + "/[a-z]*")]
    names = [str(p.relative_to(CHECKOUT / "tests")) for p in folders if p.is_dir()]
    assert [name for name in names if f"`{name}/" not in PAGES["tests/README.md"]] == []


def test_each_term_of_the_source_is_used_in_the_file_that_defines_it():
    page = "docs/developers/terms.md"
    rows = re.findall(r"(?m)^\| (.*?) \| .* \| `(.*)` \|$", PAGES[page])
    assert ["term", *dict(rows)] == first_cells(page)

    def is_used(term, name):
        words = term.replace(" ", r"[\s_]?")  # also as in a class's name
        text = (CHECKOUT / name).read_text("utf-8")
        return re.search(r"(?i)(?<![a-z])" + words, text)

    assert not [row for row in rows if not is_used(*row)]


def test_nothing_cites_a_document_that_readers_do_not_have():
    cited = re.compile(r"\b(CONTRACT|DESIGN|STYLE|FIELD F\d+|(FAULTS|FILES)\.md)\b")
    texts = [name for name in program.list_files() if not name.endswith(".png")]
    assert not [n for n in texts if cited.search((CHECKOUT / n).read_text("utf-8"))]


def pages_in_forms():
    """CI types the guide with the program, as lab/setup/test_guide.py has functions."""
    for page in filter(lambda page: examples(PAGES[page]), [*PAGES][1:]):
        is_guide = page == "docs/guide.md"
        yield page, "program" if is_guide else "function"
        yield extra(page, "function" if is_guide else "program")


@pytest.mark.medium
@pytest.mark.parametrize("page, form", list(pages_in_forms()))
def test_the_examples_print_what_they_show(page, form, tmp_path):
    steps = examples(PAGES[page])
    lines = ["eval %s 2>&1; printf '\\n<>\\n'" % quote(command) for command, _ in steps]
    path = os.path.dirname(os.environ["LEORONIC_PYTHON"]) + ":" + os.environ["PATH"]
    with Member() as node:
        env = {"PATH": f"{node.top}/bin:{path}"}
        if form == "program":
            install_program(node.top)
        (node.top / "leoronic").symlink_to(CHECKOUT)  # The manual's ~/leoronic
        _, out, _ = node.sh("\n".join(lines), cwd=tmp_path, env=env)
    printed = re.sub(r"\b%s\b" % re.escape(socket.gethostname()), "old1", out.decode())
    outputs = printed.split("\n<>\n")[:-1]
    assert len(outputs) == len(steps)
    for (command, shown), output in zip(steps, outputs):
        assert normal(output) == normal(shown), command
