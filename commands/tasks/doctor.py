"""leoronic_doctor: find problems anywhere in the cluster, and suggest fixes.

Every reachable node sends a report, and the reports are compared: links, clocks and
versions. To add a check, put what it needs into a node's `health()` and into
`NodeReport`, and add a function to CHECKS.
"""

from __future__ import annotations

import re
import shlex
import time
from itertools import chain, islice
from typing import TYPE_CHECKING, Iterator, cast

from cluster.disk_waits import obstacle_of
from commands.following.lookup import title
from commands.machines.logins import LoginNode, lacks_views, login_of, takes_join
from commands.machines.nodes import WAIT_S, KnownNode, known_nodes, runs_from_image
from commands.port.call import Call
from commands.port.wording import counted, listed
from node.links.services import Service
from node.view.abilities import IS_OFF
from node.wire import LinkEnd
from records.compat import NamedTuple
from records.node_properties import is_managed
from records.units import format_duration

if TYPE_CHECKING:
    from cluster.core import Core

CLOCK_TOLERANCE_S = 2.0
TASKS_EXAMINED = 200  # of the waiting ones, and of those whose results are not home
NEW_STICK = "start it from a new image: leoronic_boot_image FILE"


class NodeReport(LoginNode, total=False):
    """A node's row, and what it answered. Only comrades send the second half."""

    wall: float  # its wall clock; missing if it did not answer
    ahead: float  # by how many seconds that is ahead of ours
    ahead_error: float  # at most; half of the time that the answer took
    stuck: str  # why it takes no tasks
    problems: list[tuple[str, str]]  # of its state directory, each with its remedy
    refused: str  # why it has last set aside a record from another node
    may_sleep: str  # polkit's folder, if that has refused to keep its machine awake
    system: str
    site: str  # equal for nodes that see the same files
    launcher: str  # its path

    port: int
    hears: list[str]  # the ids of the comrades that it has links to
    strange: dict[str, tuple[str, str]]  # address -> why it cannot join, and a remedy
    failing: list[tuple[str, str]]  # an address, and how dialling it ended
    failing_runs: list[str]  # the names of nodes on which all runs fail
    never: dict[str, str]  # task id -> why it cannot start
    undelivered: dict[str, tuple[str, str]]  # task id -> why, and the advice


class Problem(NamedTuple):
    """A problem, and what to type."""

    problem: str
    remedy: str


def health_of_core(core: Core) -> dict[str, object]:
    """Return the part of a comrade's report that is about the queue."""
    from commands.following import reasons  # A ghost never needs it.

    scheduler = core.scheduler
    oldest = islice(scheduler.unfinished, TASKS_EXAMINED)
    blockers = {
        record.shown: reasons.impossible(core, record) or obstacle_of(core, record)
        for record in oldest
    }
    away = islice(core.deliveries.away, TASKS_EXAMINED)
    return {
        "failing_runs": [
            worker.name
            for worker in scheduler.workers.values()
            if scheduler.is_failing(worker)
        ],
        "never": {task: why for task, why in blockers.items() if why},
        "undelivered": {
            record.shown: (
                f"{title(record)}: {record.delivery_error}",
                reasons.delivery_advice(record),
            )
            for record in filter(None, map(core.queue.records.get, away))
            if record.delivery_error
        },
    }


async def doctor(call: Call) -> int:
    """leoronic_doctor: diagnose the whole cluster and suggest fixes.

    It checks links, clocks, versions, disks and stored state on every node, and
    looks for tasks that cannot start and results that were not delivered.
    Returns 1 if it finds a problem.
    """
    call.parse(0, 0)
    reports = [await _ask_for_report(call, node) for node in await known_nodes(call)]
    count = 0
    for report in reports:
        for finding in findings(report, reports):
            count += 1
            call.line(f"{report['name']}: {finding.problem}")
            for line in finding.remedy.splitlines():
                call.line("    " + line)
    here = call.core.executor.offer["address"]
    for report in reports:  # These are not problems: such a node only does less.
        for line in chain(
            _note_on_views(report, here, bool(call.width)), _note_on_sleep(report)
        ):
            call.line(line)
    for line in _note_on_programs(reports, call.ghost or call.core.me.node_id):
        call.line(line)
    verdict = counted(count, "problem") if count else "all is well"
    viewless = sum(map(lacks_views, reports))
    if viewless and not count:
        verdict = f"no problems, but {viewless} cannot use other machines' programs"
    call.line(f"{counted(len(reports), 'node')}, {verdict}")
    if len(reports) == 1 and "port" in reports[0]:
        port = reports[0]["port"]
        call.line(
            f"If you expect more, check that port {port} is open and the cookies match."
        )
    return 1 if count else 0


def _note_on_programs(reports: list[NodeReport], caller: str) -> Iterator[str]:
    """Name the machines that get no job of the caller's without an option."""
    own = next((each for each in reports if each["id"] == caller), None)
    names = sorted(
        each["name"]
        for each in reports
        if own and "site" in each and each["site"] != own.get("site")
        if is_managed(each["tags"])
        if each["no_view"]
        or each["architecture"] != own["architecture"]
        or own["no_view"] == IS_OFF
    )
    if names:
        yield f"Your jobs leave out {listed(names)}, where your programs cannot run."
        yield "  To use the programs that are installed there, add: --programs any"


def _note_on_views(node: NodeReport, here: str, is_plain: bool) -> Iterator[str]:
    from commands.machines import fixes  # An idle node does without it.

    if lacks_views(node):
        why = node["no_view"] or ""
        if is_plain:
            yield f"{node['name']} cannot use other machines' programs,"
            yield f"  because {why}"
        else:
            yield f"{node['name']} has no views: {why}"
            yield "  It cannot use the programs of other machines."
        about = node.get("system", ""), node.get("user", ""), node.get("launcher", "")
        fix = fixes.for_views(why, fixes.NodeAccount(*about))
        shortcut = f"leoronic_join --fix {shlex.quote(login_of(node))}"
        yield from fixes.explain(fix, shortcut if takes_join(node, here) else "")


def _note_on_sleep(node: NodeReport) -> Iterator[str]:
    from commands.machines import fixes

    if node.get("may_sleep"):
        yield f"{node['name']} may sleep during tasks: systemd refused to keep it awake"
        yield "  If it is set to suspend when idle, do this there:"
        fix = fixes.for_sleep(node["may_sleep"], node["user"])
        for command in fixes.with_sudo(fix.commands):
            yield from ("      " + line for line in command.splitlines())


async def _ask_for_report(call: Call, node: KnownNode) -> NodeReport:
    answer = {}
    asked_at = time.time()
    if node["state"] != "lost":
        answer = await call.role.streams.ask(node["id"], Service.HEALTH, WAIT_S)
    report = cast(NodeReport, {**node, **answer})
    if "wall" in report:
        report["ahead_error"] = (time.time() - asked_at) / 2
        report["ahead"] = report["wall"] - (asked_at + report["ahead_error"])
    return report


def findings(node: NodeReport, nodes: list[NodeReport]) -> list[Problem]:
    """Return the problems of one node, given the reports of all."""
    if "wall" not in node:
        for other in nodes:  # It may have come back with another version.
            if node["address"] in other.get("strange", ()):
                problem, remedy = other["strange"][node["address"]]
                return [
                    Problem(problem, NEW_STICK if runs_from_image(node) else remedy)
                ]
        dials = dict(chain.from_iterable(other.get("failing", ()) for other in nodes))
        outcome = dials.get(node["address"], "")
        return [_unreachable(node["address"], outcome, node)]
    return [finding for check in CHECKS for finding in check(node, nodes)]


def _unreachable(address: str, outcome: str, node: NodeReport | None = None) -> Problem:
    """Advise commands to type here: that machine may have no leoronic on its PATH."""
    host = shlex.quote(login_of(node) if node else address)
    if outcome == "wrong_cookie":
        return Problem("it has a different cookie", LinkEnd.WRONG_COOKIE.value.remedy)
    ping = f"is it switched on? ping -c 3 {address}"
    if node and not is_managed(node.get("tags", ())):
        return Problem("it does not answer", ping)
    role = "--ghost " if node and node.get("role") == "ghost" else ""
    join = f"leoronic_join {role}{host}  # with --install, it also starts at boot"
    forget = f"if it is gone for good: leoronic_leave --forget {shlex.quote(address)}"
    if node and runs_from_image(node):
        look = "look at its screen, or start it from its stick again"
        return Problem("it does not answer", f"{look}\n{forget}")
    if node and node.get("behind_nat"):
        start = "it is behind NAT, so start it on that machine: leoronic --background"
        again = "if it is running, type there: leoronic_join USER@HOST_OF_A_COMRADE"
        return Problem("it is not connected", f"{start}\n{again}\n{forget}")
    if outcome == "refused":
        return Problem("Leoronic is not running there", f"{join}\n{forget}")
    return Problem("it does not answer", f"{ping}\nif it is: {join}\n{forget}")


def _check_links(node: NodeReport, nodes: list[NodeReport]) -> Iterator[Problem]:
    if "hears" not in node:
        return
    port = node["port"]
    for other in nodes:
        is_linked = other["id"] in (node["id"], *node["hears"])
        # Where NAT rules out a link, the two work together through other comrades.
        is_shadowed = node.get("behind_nat") and node["address"] == other["address"]
        if "hears" in other and not (
            is_linked or other.get("behind_nat") or is_shadowed
        ):
            test = f"nc -vz {other['address']} {port}"
            yield Problem(
                f"it has no link with {other['name']}; TCP port {port} may be closed",
                f"on {node['name']}: {test}; on {other['name']}: sudo ufw allow {port}",
            )
    for address, (problem, remedy) in node["strange"].items():
        yield Problem(f"{address} is not a node of this cluster: {problem}", remedy)
    known = {*node["strange"], *(other["address"] for other in nodes)}
    for address, outcome in node["failing"]:
        if address not in known and not runs_from_image(node):  # Its peers are fixed.
            problem, remedy = _unreachable(address, outcome)
            yield Problem(f"{address}: {problem}", remedy)


def _check_clock(node: NodeReport, nodes: list[NodeReport]) -> Iterator[Problem]:
    answered = sorted((x for x in nodes if "wall" in x), key=lambda x: x["ahead"])
    median = answered[(len(answered) - 1) // 2]  # Most clocks agree with this one.
    offset = node["ahead"] - median["ahead"]
    if abs(offset) > CLOCK_TOLERANCE_S + node["ahead_error"] + median["ahead_error"]:
        direction = "ahead of" if offset > 0 else "behind"
        where = node["name"] if len(answered) > 2 else "the one that is wrong"
        difference = format_duration(abs(offset))
        yield Problem(
            f"its clock is {difference} {direction} {median['name']}'s",
            f'on {where}: sudo date -s "@$(ssh {median["address"]} date +%s)"',
        )


def _check_version(node: NodeReport, nodes: list[NodeReport]) -> Iterator[Problem]:
    newest = max(nodes, key=_version_numbers)
    if _version_numbers(node) < _version_numbers(newest):
        yield Problem(
            f"its Leoronic {node['version']} is behind "
            f"{newest['name']}'s {newest['version']}",
            NEW_STICK
            if runs_from_image(node)
            else f"copy the newer folder to {node['name']}, then there: "
            "bash leoronic stop; bash leoronic",
        )


def _check_records(node: NodeReport, nodes: list[NodeReport]) -> Iterator[Problem]:
    if node.get("refused"):
        yield Problem(
            "it cannot read some tasks of other nodes, so those may stall: "
            + node["refused"],
            "give all nodes the same program: leoronic_update NEWEST_FOLDER",
        )


def _version_numbers(node: NodeReport) -> list[int]:
    return [int(number) for number in re.findall("[0-9]{1,9}", node["version"])]


def _check_worker(node: NodeReport, nodes: list[NodeReport]) -> Iterator[Problem]:
    name = node["name"]
    if any(name in other.get("failing_runs", ()) for other in nodes):
        yield Problem(
            "its recent runs failed while other nodes' succeed, so it gets few tasks",
            f"leoronic_get_queue failed; leoronic_drain {name}\n"
            "Drain it only if it is to blame. Its next success ends this.",
        )
    if node.get("stuck"):
        look = f"on {name}: df -h; df -i; sudo dmesg | tail"
        if runs_from_image(node):
            look = "leoronic_clean\nIf that does not help, restart the PC to empty it."
        yield Problem(f"it takes no task: {node['stuck']}", look)
    for problem, remedy in node.get("problems", ()):
        yield Problem(problem, remedy)


def _examined(count: int) -> str:
    """Format a number of tasks whose counting stopped at TASKS_EXAMINED."""
    return "at least " * (count >= TASKS_EXAMINED) + counted(count)


def _check_tasks(node: NodeReport, nodes: list[NodeReport]) -> Iterator[Problem]:
    """Report the queue's problems. All comrades see them, so only the first says so."""
    if node is next((other for other in nodes if other.get("never")), None):
        task, why = next(iter(node["never"].items()))
        what = f"{_examined(len(node['never']))} can't start, such as {task}: {why}"
        yield Problem(what, f"leoronic_why {task}")
    if node is next((other for other in nodes if other.get("undelivered")), None):
        why, advice = next(iter(node["undelivered"].values()))
        count = _examined(len(node["undelivered"]))
        what = f"the results of {count} were not delivered, such as {why}"
        yield Problem(what, advice[0].lower() + advice[1:])


CHECKS = (
    _check_links,
    _check_clock,
    _check_version,
    _check_records,
    _check_worker,
    _check_tasks,
)
