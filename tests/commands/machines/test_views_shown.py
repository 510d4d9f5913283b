"""What leoronic_nodes, leoronic_doctor and leoronic_why say about views."""

import json
import time

import pytest

from commands.machines.nodes import node_rows
from commands.port.columns import width_of
from node.links.services import Service
from node.view import abilities
from records.ended import Ended, Lack, Void
from records.needs import File, Needs, Workspace
from records.record import NewTask
from records.submitter import DIRECTORY_NAME, NODE, Submitter
from tests.support.fakes.offline_comrade import OfflineComrade
from tests.support.samples.sample_members import B, facts, process

SYSTEM = "Debian 12 on x86_64"
OBSTACLES = [
    *(abilities.OLD_KERNEL, abilities.NO_DEVICE, abilities.NO_NAMESPACES),
    *(abilities.APPARMOR, abilities.NO_OVERLAY, abilities.NO_CTYPES),
    abilities.NO_LISTENER,
]
UNKNOWN = "the trial mount failed: \033[2J" + "very " * 20 + "oddly"
LEFT_OUT = [
    "Your jobs leave out old2, where your programs cannot run.",
    "  To use the programs that are installed there, add: --programs any",
]


@pytest.fixture
def comrade():
    """Return old1, which has views, and answers for all nodes that they are healthy."""

    async def answer(to, service, patience):
        if service is Service.HEALTH:
            site = comrade.core.members.facts_of(to)["site"]
            return {"wall": time.time(), "site": site}
        rows = node_rows(comrade.core).items()
        return {"nodes": [dict(row, id=node_id) for node_id, row in rows]}

    comrade = OfflineComrade()
    comrade.streams.ask = answer
    comrade.core.executor.offer.update(viewless="", system=SYSTEM, site="here")
    comrade.core.executor.offer["architecture"] = "x86_64"
    comrade.core.refresh()
    comrade.settle()
    return comrade


def link_old2(comrade, viewless="", **more):
    comrade.core.on_link(B, process(B))
    sent = facts(B, name="old2", links=["id"], viewless=viewless, **more)
    sent.update(address="127.0.0.3", version=comrade.core.me.version)
    comrade.core.on_frame(B, "MEMBER", sent)
    comrade.tick()


def shown(comrade, *words, tty="1"):
    """Return the lines of a utility that succeeds, by default at 80 columns."""
    client = comrade.client(*words, tty=tty)
    comrade.advance(0.1)
    assert (client.answer.code, client.answer.err) == (0, [])
    return client.answer.lines


# --- leoronic_nodes -------------------------------------------------------------------


@pytest.mark.parametrize("why", [*OBSTACLES, abilities.IS_OFF])
def test_nodes_gives_the_whole_reason_below_a_node_without_views(comrade, why):
    link_old2(comrade, why)
    _, first, second, note = shown(comrade, "nodes")
    assert (
        "old1" in first
        and "old2" in second
        and note == "  cannot use your programs: " + why
    )


def test_nodes_cuts_a_long_reason_and_escapes_its_control_characters(comrade):
    link_old2(comrade, UNKNOWN)
    note = shown(comrade, "nodes")[-1]
    assert note.startswith("  cannot use your programs: the trial mount failed")
    assert width_of(note) <= 80 and "\033" not in note


def test_scripts_get_one_line_for_each_node_and_the_reason_in_json(comrade):
    link_old2(comrade, abilities.NO_DEVICE)
    assert len(shown(comrade, "nodes", tty="")) == 1 + 2
    rows = json.loads("".join(shown(comrade, "nodes", "--json")))
    views = [(row["view"], row["no_view"]) for row in rows]
    assert views == [(True, None), (False, abilities.NO_DEVICE)]


# --- leoronic_doctor ------------------------------------------------------------------


@pytest.mark.parametrize("why", OBSTACLES)
def test_doctor_says_how_a_node_gets_views_but_counts_no_problem(comrade, why):
    link_old2(comrade, why)
    assert shown(comrade, "doctor")[1] == "  because " + why
    lines = shown(comrade, "doctor", tty="")
    assert (lines[0], lines[-1]) == (
        "old2 has no views: " + why,
        "2 nodes, no problems, but 1 cannot use other machines' programs",
    )
    assert lines[2].startswith("  To change that, ")
    assert max(map(width_of, lines)) <= 80


def doctor_on_old_kernel(comrade, system):
    link_old2(comrade, abilities.OLD_KERNEL)
    ask = comrade.streams.ask

    async def with_system(*words):
        return {**await ask(*words), "system": system, "user": "bob"}

    comrade.streams.ask = with_system
    return [line.strip() for line in shown(comrade, "doctor")]


def test_doctor_names_the_kernel_for_ubuntu_20_04(comrade):
    lines = doctor_on_old_kernel(comrade, "Ubuntu 20.04 on x86_64")
    assert "sudo apt-get install -y linux-generic-hwe-20.04" in lines
    assert lines[2].endswith("join --fix bob@127.0.0.3")


def test_debian_11_is_advised_to_upgrade_since_its_newer_kernel_is_gone(comrade):
    lines = doctor_on_old_kernel(comrade, "Debian 11 on x86_64")
    assert lines[2:-3] == [
        "To change that, upgrade its system to Debian 12 or the like."
    ]


def test_doctor_suggests_nothing_for_an_obstacle_that_it_does_not_know(comrade):
    link_old2(comrade, UNKNOWN)
    note, _, *rest, _ = shown(comrade, "doctor", tty="")
    assert rest == LEFT_OUT
    assert note.startswith("old2 ") and note.endswith("oddly") and "\033" not in note


@pytest.mark.parametrize(
    "offer, note",
    [
        ({}, []),
        ({"viewless": abilities.IS_OFF}, LEFT_OUT),
        ({"architecture": "aarch64"}, LEFT_OUT),
        ({"viewless": abilities.IS_OFF, "site": "here"}, []),
        (
            {
                "viewless": abilities.NO_DEVICE,
                "tags": ["borrowed", "slurm-7"],
                "lease": 3600,
            },
            [],
        ),
    ],
    ids=["views", "switched off", "other architecture", "same machine", "borrowed"],
)
def test_with_nothing_to_fix_doctor_only_names_the_machines_that_jobs_leave_out(
    comrade, offer, note
):
    link_old2(comrade, **offer)
    assert shown(comrade, "doctor") == [*note, "2 nodes, all is well"]


# --- leoronic_why ---------------------------------------------------------------------


def add(comrade, caller="id", **wishes):
    """Add the task t, whose submitter serves views."""
    site = "here" if caller == "id" else "there"
    submitter = Submitter(caller, SYSTEM, serves_views=True, site=site, **wishes)
    files = (File(DIRECTORY_NAME, "c" * 64, 9, 0),)
    needs = Needs(files=files, results="", workspace=Workspace(), submitter=submitter)
    comrade.core.add(bool, [NewTask("true", needs, "t")], 1.0)
    comrade.settle()


def end_void(comrade, lack, kind):
    """End the run of t, and keep it from starting again."""
    comrade.core.executor.offer["draining"] = True
    ended = Ended(comrade.run_of("t"), 1, "", 1.0, 2.0, 1.0, void=Void(kind, lack))
    comrade.core.executor.on_ended(ended)
    comrade.settle()


@pytest.mark.parametrize(
    "offer, wishes, remark",
    [
        ({}, {}, ""),
        (
            {"architecture": "aarch64"},
            {},
            "; in a directory view, because it has another architecture",
        ),
        (
            {},
            {"programs": NODE},
            "; in a directory view, because the task asks for the node's programs",
        ),
        (
            {"viewless": abilities.NO_DEVICE},
            {},
            "; in a plain workspace, because it may not open /dev/fuse",
        ),
        ({"lease": 3600}, {}, "; in a plain workspace, because it is borrowed"),
        (
            {},
            {"caller": "gone"},
            "; in a plain workspace, because the machine that added it is not "
            "connected",
        ),
    ],
)
def test_why_says_why_a_node_would_not_use_a_full_view(comrade, offer, wishes, remark):
    comrade.core.executor.offer["draining"] = True
    add(comrade, **wishes)
    link_old2(comrade, **offer)
    lines = shown(comrade, "why", "--all", "t")
    assert lines[:2] == ["t is waiting", "  ok       old2: fits" + remark]


@pytest.mark.parametrize(
    "architecture, required, advice",
    [
        ("aarch64", ["program convert"], ["  to use old2, install convert there"]),
        ("aarch64", ["program convert", "architecture x86_64"], []),
        ("x86_64", ["program convert"], []),
    ],
)
def test_why_says_what_to_install_on_another_architecture(
    comrade, architecture, required, advice
):
    comrade.core.executor.offer["draining"] = True
    add(comrade, required=tuple(required))
    link_old2(comrade, architecture=architecture, meets=dict.fromkeys(required, False))
    for options in [], ["--all"]:
        lines = shown(comrade, "why", *options, "t")
        assert [line for line in lines if "install" in line] == advice


def test_why_names_the_view_of_a_running_and_of_a_finished_task(comrade):
    add(comrade)
    comrade.begin("t")
    way = "  in a directory view"
    assert shown(comrade, "why", "--all", "t") == ["t is running on old1", way]
    comrade.end("t")
    assert shown(comrade, "why", "--all", "t")[:-1] == [
        "t is done on old1, exit 0",
        way,
    ]


def test_why_says_why_a_running_task_has_a_plain_workspace(comrade):
    comrade.core.executor.offer["viewless"] = abilities.NO_DEVICE
    comrade.core.refresh()
    comrade.tick()
    add(comrade)
    comrade.begin("t")
    way = "  in a plain workspace, because " + abilities.NO_DEVICE
    assert shown(comrade, "why", "--all", "t") == ["t is running on old1", way]


@pytest.mark.parametrize(
    "kind, lack, text",
    [
        (Lack.PATH, "/data/a", "that machine lacks /data/a"),
        (Lack.FILE, "data.csv", "it needs data.csv, which was not sent"),
        *((kind, "a clause", "a clause") for kind in (Lack.CALLER, Lack.SERVER)),
        *((kind, "a clause", "a clause") for kind in (Lack.HOME, Lack.NO_VIEW)),
    ],
)
def test_why_shows_a_void_run_and_no_failed_try(comrade, kind, lack, text):
    add(comrade)
    end_void(comrade, lack, kind)
    headline, void, _ = shown(comrade, "why", "--all", "t")
    assert (headline, void) == ("t is waiting", "  a run on old1 was void: " + text)
    assert shown(comrade, "why", "t")[1] == "  a run on old1 did not count: " + text


def test_why_says_that_a_job_has_given_up_views(comrade):
    add(comrade)
    end_void(comrade, "it met a set-id program in a view", Lack.NO_VIEW)
    way = "in a plain workspace, because the job does not work in a view"
    assert shown(comrade, "why", "--all", "t")[-1].endswith(way)


def test_why_names_the_changed_file_for_which_a_task_has_failed(comrade):
    add(comrade)
    cause = "data.csv has changed since the task was added"
    end_void(comrade, cause, Lack.VERSION)
    lines = shown(comrade, "why", "--all", "t")
    assert lines[:2] == ["t is failed on old1, exit 1", "  " + cause]
