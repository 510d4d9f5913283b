"""Real comrades that find each other by broadcast: the short cases of the laboratory.

`bash tests/run --lab` runs these and tests/lab/. They need root for network namespaces,
and are skipped without it. No packet leaves this machine; see
tests/support/machines/netlab.py.
"""

import time

import pytest

from node.version import PROTOCOL
from tests.support.clusters.nodes import await_component, until
from tests.support.fakes.link_pairs import PASSPHRASE
from tests.support.figures import within
from tests.support.helpers import COOKIE, PATIENCE_S
from tests.support.machines import netlab
from tests.support.machines.netlab import lab
from tests.support.versions.releases import V1_6
from tests.support.versions.updates import give_release

__all__ = ["lab"]


@pytest.mark.slow
def test_three_comrades_that_share_only_a_cookie_form_a_cluster(lab):
    lan = lab(3, is_up=False)
    lan.start(lan.nodes[:2])
    with within(3, "the third finds two by broadcast"):
        lan.nodes[2].start()
        await_component(lan.nodes)
    joined = lan.nodes[2].printed().rpartition("joined ")[2].strip()
    assert sorted(joined.split(", ")) == ["old1", "old2"]
    lan.finish(lan.add(30, 0.1, by=1), at=2)
    assert len(lan.leaders()) == 1


@pytest.mark.slow
def test_a_start_without_a_cookie_says_where_to_copy_it_from_or_makes_one(lab):
    lan = lab(1, is_up=False)
    (first,) = lan.nodes
    cookie = first.program / ".leoronic_cookie"
    cookie.unlink()
    first.start()  # It finds no other comrade.
    assert cookie.stat().st_mode & 0o777 == 0o600
    assert len(cookie.read_text().strip()) == 64
    newcomer = lan.machine("")
    with within(3, "a start without a cookie: exit 100"):
        newcomer.launch()
        assert newcomer.process.wait(PATIENCE_S) == 100, newcomer.printed()
    place = newcomer.program / cookie.name
    assert (
        "leoronic join root@10.77.0.1" in newcomer.printed()
        and str(place) in newcomer.printed()
    )
    assert not place.exists()
    newcomer.give_cookie(cookie.read_text())
    newcomer.start()
    await_component([first, newcomer])


@pytest.mark.slow
def test_a_node_that_starts_before_its_network_joins_once_the_network_is_up(lab):
    lan = lab(2, is_up=False)
    first, late = lan.nodes
    first.start()
    lease = ("addr", "add", late.address + "/24", "brd", "+", "dev", "eth0")
    late.ip("addr", "flush", "dev", "eth0")
    late.launch()
    until("it is up", lambda: " is ready at " in late.printed())
    time.sleep(1)
    late.ip(*lease)
    with within(20, "a network that comes late: joined"):
        await_component(lan.nodes)


@pytest.mark.slow
def test_nodes_with_two_cards_meet_on_their_common_network(lab, monkeypatch):
    monkeypatch.setattr(netlab, "SECOND", ("en0", "en1"))  # as good a name as eth0
    lan = lab(2, is_up=False)
    for node in lan.nodes:
        node.add_card("10.0.2.15")  # the same on each, as in virtual machines
    for node in lan.nodes:
        node.launch()
        until("it is up", lambda node=node: " is ready at " in node.printed())
    assert lan.nodes[1].is_ready()  # It names its address on the LAN.
    await_component(lan.nodes)
    lan.finish(lan.add(4))


@pytest.mark.slow
@pytest.mark.parametrize("routes", ["default", "0.0.0.0/1 128.0.0.0/1 10.9.0.0/16"])
def test_a_vpn_with_the_default_route_hides_no_node_on_the_lan(lab, routes):
    lan = lab(2, is_up=False)
    for node in lan.nodes:
        node.add_card("10.8.0.2")
        for route in routes.split():
            node.ip("route", "add", route, "dev", netlab.SECOND[0])
    lan.start()  # Each names its address on the LAN.
    lan.finish(lan.add(4))


@pytest.mark.slow
def test_a_node_behind_a_firewall_says_why_it_is_alone_and_the_advice_works(lab):
    lan = lab(2, is_up=False)
    blocked, other = lan.nodes
    blocked.block_port()
    for node in lan.nodes:
        node.change_program("node/links/discovery", "ALONE_S = 5.0")
        node.start()
    for node in lan.nodes:
        until("it says why", lambda node=node: "7117 through" in node.printed())
    assert blocked.address + ": it doesn't answer: is it on, and" in other.printed()
    code, out, _ = other.ask("doctor")
    assert code == 1 and blocked.address.encode() in out
    assert b"check that port 7117 is open" in blocked.ask("doctor")[1]
    blocked.env["LEORONIC_PEERS"] = other.address
    blocked.restart()
    await_component(lan.nodes)
    lan.finish(lan.add(4, by=1))


@pytest.mark.slow
def test_a_switch_that_drops_large_packets_harms_nothing(lab):
    lan = lab(2, is_up=False)
    for node in lan.nodes:
        node.ip("link", "set", "eth0", "mtu", "9000")  # the switch has 1500
    lan.start()
    big = lan.nodes[0].directory / "big"
    big.write_bytes(bytes(range(256)) * 4000)
    task = lan.nodes[0].add("wc -c < big", "worker:is old2", "big")
    assert lan.nodes[0].wait(task) == 0
    assert lan.nodes[0].output(task) == b"1024000\n"


@pytest.mark.slow
def test_tasks_of_a_machine_that_loses_its_power_run_again_elsewhere(lab):
    lan = lab(3)
    tasks = lan.begin(6)
    interrupted, at = lan.ledger.running_on(lan.nodes[0]), time.time()
    lan.nodes[0].power_off()
    assert 1.0 < lan.again(interrupted, at) < 3.0 + 1.5
    lan.finish(tasks, interrupted, at=1)


@pytest.mark.slow
def test_both_sides_of_a_partition_keep_working_and_agree_soon_after_it_heals(lab):
    lan = lab(3)
    lan.part(lan.nodes[2:])
    await_component(lan.nodes[:2])
    await_component(lan.nodes[2:])
    tasks = lan.add(4, name="l", gated=True) + lan.add(2, by=2, name="r", gated=True)
    until("both sides run tasks", lambda: len(lan.ledger.running()) == 6)
    lan.heal()
    with within(5, "a 2|1 partition heals: queues are equal"):
        assert len(lan.settle()) == 6
    lan.finish(tasks)


@pytest.mark.slow
@pytest.mark.parametrize(
    "cookie", [COOKIE, PASSPHRASE.decode()], ids=["made", "phrase"]
)
def test_the_last_release_and_this_version_explain_why_they_do_not_link(lab, cookie):
    lan = lab(3, is_up=False)
    old, *new = lan.nodes
    give_release(old, V1_6)
    for node in lan.nodes:
        node.give_cookie(cookie)
    old.start()
    lan.start(new)
    for node, other, text in (
        (old, new[0], f"version {PROTOCOL}"),
        (new[0], old, "update that node"),
    ):
        expected = other.address + " is not a node of this cluster: it speaks"
        for verb in ("nodes", "doctor"):

            def said(node=node, verb=verb):
                return b"".join(node.ask(verb)[1:]).decode()

            until(verb + " explains it", lambda: expected in said())  # noqa: B023
            assert text in said()
        assert "another cookie" not in node.told()
