"""Misspelt settings, commas between tags, and skipped lines of the settings file."""

import re

import pytest

from node import program
from node.config import setting_slips
from node.config.setting_slips import NAMES, NOT_SETTINGS
from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.helpers import CHECKOUT


def notices(home="", **given):
    environ = {"LEORONIC_" + name: value for name, value in given.items()}
    return setting_slips.notices(environ, str(home))


@pytest.mark.parametrize(
    "pair",
    "CORE=CORES TAG=TAGS PEER=PEERS ADRESS=ADDRESS PROT=PORT COOKIE=COOKIE_FILE "
    "MAXTEMP=MAX_TEMP MEM=MEMORY RAM=MEMORY CPUS=CORES cores=CORES PYTHON3=PYTHON "
    "NUMBER_OF_CORES=CORES".split(),
)
def test_a_misspelt_name_is_reported_with_the_nearest_one(pair):
    wrong, right = pair.split("=")
    (notice,) = notices(**{wrong: "1"})
    assert notice.startswith(f"LEORONIC_{wrong} is not a setting")
    assert notice.endswith(f" LEORONIC_{right}?")


def test_a_lowercase_prefix_is_reported_only_before_the_name_of_a_setting():
    environ = {"leoronic_port": "1", "leoronic_run": "() { :; }", "leoronic__x": "1"}
    (notice,) = setting_slips.notices(environ, "")
    assert notice.startswith("leoronic_port ") and "LEORONIC_PORT?" in notice
    assert notices(XYZZY="1")[0].endswith("See: leoronic config")


def test_no_variable_that_the_program_or_its_manual_names_is_reported():
    # The variables that borrow passes to a pilot are removed before its node starts.
    paths = [p for p in program.list_files() if not p.startswith("commands/borrow/")]
    texts = [(CHECKOUT / path).read_bytes() for path in paths]
    named = set(re.findall(rb"\bLEORONIC_([A-Z][A-Z_]*)", b"\n".join(texts)))
    assert notices(**{name.decode(): "1" for name in named}) == []
    assert set(NAMES) <= set(map(bytes.decode, named))
    autostart = (CHECKOUT / "commands/setup/autostart.bash").read_text()
    assert "NOT_SETTINGS=' %s '" % " ".join(NOT_SETTINGS) in autostart


@pytest.mark.parametrize(
    "tags",
    ["gpu,quiet", "gpu, quiet", "gpu;quiet", '"gpu quiet"', "\u201cgpu quiet\u201d"]
    + ["gpu quiet # the attic", "gpu\u200b quiet"],
)
def test_tags_with_other_separators_are_reported_with_a_correction(tags):
    (notice,) = notices(TAGS=tags)
    assert notice.endswith('LEORONIC_TAGS="gpu quiet"')


def test_ordinary_tags_and_paths_pass_and_an_unexpanded_path_is_reported():
    assert not notices(TAGS=" c# g++  os:debian ram=8G caf\u00e9", HOME="/a $b/it's#1")
    for path in ("$HOME/state", "%h/state", "/state # here", '"/state"'):
        assert "taken literally" in notices(HOME=path)[0]


@pytest.mark.parametrize(
    "line, encoding",
    [("export LEORONIC_PORT=7200", "utf-8"), ("LEORONIC_PORT: 7200", "utf-8")]
    + [("LEORONIC_PORT=7200", "utf-8-sig")],
)
def test_a_line_of_the_settings_file_that_systemd_skipped_is_named(
    line, encoding, tmp_path
):
    path = tmp_path / setting_slips.SETTINGS_FILE
    path.parent.mkdir()
    harmless = "\n# LEORONIC_CORES=1\nLEORONIC_TAGS=\nLEORONIC_NICE=5\n"
    path.write_text(line + harmless, encoding)
    (notice,) = notices(tmp_path, NICE="5")
    assert notice.startswith(f"LEORONIC_PORT in line 1 of {path} is not in force")
    assert not notices(tmp_path, NICE="5", PORT="7200")
    unit = (CHECKOUT / "packaging/debian/leoronic.service").read_text()
    assert "%h/" + setting_slips.SETTINGS_FILE in unit


@pytest.mark.slow
def test_nodes_start_despite_slips_and_report_them_wherever_settings_show():
    with GhostCluster(
        1, 1, env={"LEORONIC_CORE": "1", "LEORONIC_TAGS": "a,b"}
    ) as cluster:
        (node,), (ghost,) = cluster.nodes, cluster.ghosts
        assert node.call("leoronic_get_tags").split()[0] == "a,b"
        helped = node.sh('bash "%s/leoronic" --help' % CHECKOUT)
        answers = [node.ask("config"), node.ask("config", "--json"), helped]
        assert [code for code, _, _ in answers] == [0, 0, 0]
        for text in (node.printed(), *(err.decode() for _, _, err in answers)):
            assert "LEORONIC_CORES?" in text and 'LEORONIC_TAGS="a b"' in text
        assert "LEORONIC_CORES?" in ghost.printed()
        code, _, err = node.ask("add_tag", "c,d")
        assert code == 0 and b"add_tag c d" in err
