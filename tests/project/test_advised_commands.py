"""Every command that a text of ours names exists, and takes the options beside it.

commands/test_advice.py provokes messages, and runs their advice.
"""

import ast
import re

import pytest

from commands.port import usage
from commands.verbs import ALIASES, NAMES, VERBS
from leoronic.shared.task_options import TASK_OPTIONS
from tests.support.fakes.offline_comrade import OfflineComrade
from tests.support.helpers import CHECKOUT

# After a word that leads to advice, or first in a text; then its options and values.
ADVICE = re.compile(
    r"(?:(?:[:;] +|`|\b(?i:run|see|type|until|use|with) )leoronic[_ ]|^leoronic_)"
    r"([a-z][a-z_]*|--[a-z]+)(?![\w={])((?: (?:-[\w-]+|[A-Z@{}.]+|[a-z]+(?= -)))*)"
)
NOT_VERBS = {"utilities", "installer", "unlisted", "guessed", "tasks", "node_", "code"}
LAUNCHER = (CHECKOUT / "leoronic").read_text()
SOURCES = "*.py cluster commands node records roles python".split()


def texts_of(node):
    """Yield the strings of some Python, with {} for what is inserted."""
    if isinstance(node, ast.JoinedStr):
        parts = (x.value if isinstance(x, ast.Constant) else "{}" for x in node.values)
        yield "".join(parts)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    elif not isinstance(node, ast.Expr) or not isinstance(node.value, ast.Constant):
        for child in ast.iter_child_nodes(node):
            yield from texts_of(child)


@pytest.fixture(scope="module")
def texts():
    found = []
    for top in (path for name in SOURCES for path in CHECKOUT.glob(name)):
        for path in top.rglob("*.py") if top.is_dir() else [top]:
            source = path.read_text()
            if re.search(r"leoronic[_ ][a-z-]+\b[^.]|(?i:add):? --", source):
                found += ((path.name, text) for text in texts_of(ast.parse(source)))
    for path in (CHECKOUT / "leoronic", CHECKOUT / "leoronic_utilities"):
        text = re.sub(r"\$\{\w*spelling%\?\}", "leoronic", path.read_text())
        text = re.sub(r"\$\{\w*spelling\}", "leoronic_", text)
        found += (
            (path.name, x) for x in re.findall(r"(?:with|type): leoronic.*", text)
        )
    return found


def is_accepted(comrade, verb, option):
    if verb.startswith("--"):
        return all(re.search(f"{x}\\b", LAUNCHER) for x in (verb, option))
    entry = VERBS[ALIASES.get(verb, verb)]
    if option == "--help":  # Every verb has it.
        return True
    if entry.is_program:
        return option in usage.parse(entry.load()).options()
    # With one more wrong option, nothing is carried out.
    answer = comrade.ask(entry.name, option, "--nonesuch", "--nonesuch")
    return f"{option} not recognized" not in "".join(answer.err)


def test_advised_verbs_exist_and_accept_their_options(texts):
    advised = {
        (name, verb, option)
        for name, text in texts
        for verb, words in ADVICE.findall(text)
        for option in ["", *re.findall(r" (--?[a-z][\w-]*)", words)]
        if verb not in NOT_VERBS
    }
    assert len(advised) > 100
    comrade = OfflineComrade()
    assert not [
        (name, verb, option)
        for name, verb, option in sorted(advised)
        if not (verb in NAMES or verb.startswith("--"))
        or ((option or verb[0] == "-") and not is_accepted(comrade, verb, option))
    ]


def test_a_wrong_option_would_be_noticed():
    comrade = OfflineComrade()
    for verb in ("retry", "map", "logs", "join", "--background"):
        assert not is_accepted(comrade, verb, "--wrong")


def test_options_that_are_to_be_added_exist(texts):
    known = {spelling for option in TASK_OPTIONS for spelling in option.spellings}
    known |= {"--fix", "--cores"}  # of join, and of Snakemake
    pattern = re.compile(r"\b(?i:add):? (--?[a-z0-9][\w-]*)")
    added = {option for _, text in texts for option in pattern.findall(text)}
    assert len(added) > 10 and not added - known
