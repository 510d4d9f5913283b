"""The nodes: shown, watched at work, examined, tagged, drained, stopped; their files.

Rules. One function for each utility. What concerns the caller's own node (its tags, a
drain or stop without NODE) works on a machine that runs only a ghost, too. Nodes are
asked one after the other: the network is the limit, not the nodes. Whatever goes wrong
with one file or node is said, the others go on, and 1 is returned.

How leoronic_doctor works. Each node that is reached answers `health`, and is held
against the others: who hears whom, versions, clocks, disks, addresses that can't be
dialled. Each problem is a line; below it stands what to type.
"""

from __future__ import annotations

import json
import os
import re
import stat
import time
from contextlib import closing
from itertools import islice
from typing import Any, Dict, Iterator, Tuple

from cluster.membership import in_order
from commands import control, queue
from commands.control import Call, Core, No, Steps, Wrong, counted, quoted
from node.files import COLLECTED, Unpacker, make_folder, pack_file
from node.loop import printable, words
from node.settings import format_duration, format_size
from taskqueue import State

NODE_HEADS = "ADDRESS NAME ROLE STATE CORES MEMORY DISK RUNNING TAGS".split()
TAG_CHARS_MAX = 200
WAIT_S = 60.0  # a node, or its disk, that gives nothing for so long hangs
ORDER_S = 5.0  # a node has so long to say that it stops, or drains
ANSWERED_S = 0.1  # what was said to a ghost has left by then
TOP_S = 1.0  # between two views
FAILED_MAX = 3  # of the last failed tasks, in a view
LOOK_S = 0.02  # to find out what is free here
NAME_CHARS = re.compile(r"[^A-Za-z0-9._@-]")
CLOCK_S = 2.0  # of difference that is nothing to tell
HOPELESS = 200  # waiting tasks that are looked at
Node = Dict[str, Any]  # what is known of it, and what it answered
Finding = Tuple[str, str]  # what is wrong, and what to type


def nodes(call: Call) -> Steps:
    """leoronic_nodes [--json]: show comrades and ghosts.

    CORES are free/all. MEMORY and DISK are what is free.
    """
    core = call.core
    options, _ = call.words(0, 0, "json")
    core.refresh()
    yield call.change(core.now + LOOK_S)
    if options:
        call.line(json.dumps(list(node_rows(core).values())))
        return
    for line in _table(core, call.width):
        call.line(line)
    for address, why in call.role.health()["strange"].items():
        call.err(f"{address} is no node of this cluster: {why}")


def _table(core: Core, width: int) -> list[str]:
    rows = [NODE_HEADS]
    for one in node_rows(core).values():
        of = f" of {one['clairvoyant']}" if one["clairvoyant"] else ""
        texts = [one["address"], one["name"], one["role"] + of, one["state"]]
        texts.append(f"{one['cores_free']}/{one['cores']}")
        texts += [format_size(one[what + "_free"]) for what in ("memory", "disk")]
        texts += [str(one["running"]), " ".join(one["tags"]) or "-"]
        rows.append(list(map(printable, texts)))
    return list(map(control.layout(NODE_HEADS, rows[1:], width), rows))


def node_rows(core: Core) -> dict[str, dict[str, Any]]:
    """Give all nodes by id, each as `leoronic_nodes --json` shows it."""
    found, members = {}, core.members
    everyone, names = members.everyone(), members.names()
    order = in_order({facts["address"] for facts in everyone.values()})
    for node_id in sorted(everyone, key=lambda i: order.index(everyone[i]["address"])):
        facts = everyone[node_id]
        worker = core.scheduler.workers.get(facts["writer"])
        free = facts["memory"] if facts["free_memory"] is None else facts["free_memory"]
        last = facts["cores"], min(free, facts["memory"]), facts["free_disk"]  # if lost
        cores, memory, disk = (max(n, 0) for n in (worker.free() if worker else last))
        is_ghost = members.is_ghost(node_id)
        place = members.place_of(node_id) if is_ghost and facts["at"] else ""
        found[node_id] = {
            "address": facts["address"],
            "name": names[node_id],
            "role": "ghost" if is_ghost else "comrade",
            "state": queue.node_state(core, node_id),
            "cores": facts["cores"],
            "cores_free": cores,
            "memory_free": memory,
            "disk_free": disk,
            "running": len(worker.runs) if worker else 0,
            "tags": facts["tags"],
            "clairvoyant": names.get(place),
        }
    return found


def top(call: Call) -> Steps:
    """leoronic_top: watch nodes, what runs, failed last, and waits. Ctrl-C ends it."""
    core = call.core
    call.words(0, 0)
    while True:
        live = core.queue.records.live.values()
        of = {state: [one for one in live if one.state is state] for state in State}
        some = of[State.RUNNING][: call.lines] + queue.last_failed(core, FAILED_MAX)
        keys = [record.key for record in some + of[State.WAITING][: call.lines]]
        lines = [queue.totals(core), "", *_table(core, call.width)]
        lines += ["", *queue.table(core, keys, call.width)] if keys else []
        if not call.width:
            return (yield from call.pour(line + "\n" for line in lines))
        # From the top left corner on; what stood behind each line, and below, goes.
        text = "\033[H" + "\033[K\n".join(lines[: call.lines - 1]) + "\033[J\n"
        call.raw(text.encode())
        look_at = core.now + TOP_S
        while core.now < look_at:
            yield call.change(look_at)
        yield call.room


def add_tag(call: Call) -> Steps:
    """leoronic_add_tag TAG...: give tags to this node, until it stops."""
    call.core.executor.tag(_tags(call))
    yield call.room


def del_tag(call: Call) -> Steps:
    """leoronic_del_tag TAG...: take tags from this node."""
    executor, tags = call.core.executor, _tags(call)
    unknown = [tag for tag in tags if tag not in executor.offer["tags"]]
    executor.tag((), tags)
    yield call.room
    if unknown:
        raise No(f"this node has no tag {' '.join(unknown)}. See: leoronic_get_tags")


def _tags(call: Call) -> list[str]:
    _, tags = call.words(1, queue.MANY)
    for tag in tags:
        if tag.split() != [tag] or not tag.isprintable() or len(tag) > TAG_CHARS_MAX:
            raise control.unfit("TAG", tag, "Write a word without blanks")
    return tags


def get_tags(call: Call) -> Steps:
    """leoronic_get_tags: print this node's tags."""
    call.words(0, 0)
    for tag in sorted(call.core.executor.offer["tags"]):
        call.line(tag)
    yield call.room


def drain(call: Call) -> Steps:
    """leoronic_drain [NODE]: let a node finish what it runs, and take nothing new."""
    node_id = _node_called(call.core, call.words(0, 1)[1])
    return (yield from _order(call, node_id, "drain", is_on=True))


def undrain(call: Call) -> Steps:
    """leoronic_undrain [NODE]: let a node take tasks again; without NODE, this one."""
    node_id = _node_called(call.core, call.words(0, 1)[1])
    return (yield from _order(call, node_id, "drain", is_on=False))


def stop(call: Call) -> Steps:
    """leoronic_stop [NODE|all]: stop this node, another one, or the whole cluster."""
    core = call.core
    words, me, code = call.words(0, 1)[1], core.me.node_id, 0
    if words == ["all"]:
        others = [one for one in core.members.everyone() if one != me]
        others.sort(key=core.members.is_ghost, reverse=True)  # while they are reached
        chosen = [one for one in others if queue.node_state(core, one) != "lost"] + [me]
    else:
        chosen = [_node_called(core, words)]
    for node_id in chosen:
        if node_id == me and call.ghost:  # the answer goes there first
            call.role.loop.timers[call.role.stop] = core.now + ANSWERED_S
        elif node_id == me:
            call.role.stop()
            yield call.control.stopped.wait()
        else:
            code |= yield from _order(call, node_id, "stop")
    return code


def _order(call: Call, node_id: str, verb: str, **args: Any) -> Steps:
    """Have a node do something; give 1 if it doesn't say that it does."""
    if (yield from call.role.streams.ask(node_id, verb, ORDER_S, **args)):
        return 0
    call.err(f"{call.core.members.shown_name(node_id)} doesn't answer")
    return 1


def _node_called(core: Core, words: list[str]) -> str:
    """Give the id of the node that a name, name@address or address means."""
    if not words:
        return str(core.me.node_id)
    name, members, found = words[0].lower(), core.members, []
    for node_id, shown in members.names().items():
        facts = members.facts_of(node_id)
        names = shown, facts["name"], facts["address"]
        found += [node_id] * (name in map(str.lower, names))
    if not found:
        raise No(f"there is no node {quoted(name)}. See: leoronic_nodes")
    if len(found) > 1:
        raise No(f"{len(found)} nodes are called {quoted(name)}. Type the address")
    if core.way_to(found[0]) is None:
        raise No(f"{quoted(name)} can't be reached. See: leoronic_nodes")
    return found[0]


# --- their files ----------------------------------------------------------------------


def _each(call: Call, nodes: list[Node], what: str, do: Any) -> Steps:
    """Do something with one node after the other; say which fail."""
    code = 0
    for node in nodes:
        call.progress(f"{node['name']}: {what}")
        try:
            yield from do(node)
        except OSError as problem:
            call.err(f"{node['name']}: {words(problem)}")
            code = 1
    return code


def get_all_files(call: Call) -> Steps:
    """leoronic_get_all_files [DEST]: copy each node's working directory to
    DEST/NODE/.

    Only what is new comes. Left out are the program, and names that begin with a
    dot.
    """
    given = (call.words(0, 1)[1] or ["."])[0]
    dest = os.path.abspath(call.path(given))
    nodes = yield from known_nodes(call)
    try:
        yield call.aside(make_folder, dest)
    except OSError as problem:
        raise No(f"can't write to {quoted(given)}: {words(problem)}") from None

    def collect(node: Node) -> Steps:
        name = NAME_CHARS.sub("_", node["name"]).lstrip(".-") or node["address"]
        into = os.path.join(dest, name)
        copy = yield call.aside(Unpacker, into, COLLECTED)
        with closing(call.role.streams.open(node["id"], "collect", WAIT_S)) as stream:
            stream.end((yield call.aside(copy.known)))
            yield call.aside(copy.take, stream.pieces())
        came = f"{counted(copy.files, 'new file')}, {control.amount(copy.bytes)}"
        call.line(f"{into}: {came}")
        if copy.odd:
            call.err(f"{node['name']}: left out {control.listed(copy.odd)}")
        if copy.missing:
            raise OSError("couldn't copy " + control.listed(copy.missing))

    return (yield from _each(call, nodes, "copies what is new", collect))


def send_file(call: Call) -> Steps:
    """leoronic_send_file FILE [TAG]: put a file into each node's working directory.

    With TAG: of the nodes that have that tag. See also: worker:has_file
    """
    given, *tags = call.words(1, 2)[1]
    path = call.path(given)
    nodes = yield from known_nodes(call)
    chosen = [node for node in nodes if not set(tags) - set(node["tags"])]
    if not chosen:
        raise No(f"no node has the tag {quoted(tags[0])}. See: leoronic_nodes")
    try:
        facts = yield call.aside(os.stat, path)
        if not stat.S_ISREG(facts.st_mode):
            raise OSError("it is no regular file")
    except OSError as problem:
        raise Wrong(f"can't read {quoted(given)}: {words(problem)}") from None
    name = os.path.basename(path)
    what = f"{name}, {control.amount(facts.st_size)}"

    def send(node: Node) -> Steps:
        said = yield from call.role.files.put(node["id"], "", pack_file(path, name))
        if said:
            raise OSError("; ".join(said))
        call.line(f"{node['name']} has {what}")

    return (yield from _each(call, chosen, what, send))


def get(call: Call) -> Steps:
    """leoronic_get ID|NAME [DEST]: fetch the files that tasks have left, once more.

    Into DEST, or else into this directory. Nothing there is overwritten.
    """
    core, (word, *dest) = call.core, call.words(1, 2)[1]
    into, code = os.path.abspath(call.path("".join(dest) or ".")), 0
    chosen = yield from queue.meant(call, [word])
    found = [record for record in chosen if record.left()[1]]
    if not found:
        raise No(f"{queue.ending(chosen[0])}, and has left no files")
    for record in found:
        to, run = call.ghost or core.me.node_id, record.runs[record.telling_run() or ""]
        try:
            said = yield from call.role.files.bring(to, into, run)
        except OSError as problem:
            raise No(f"can't write to {quoted(into)}: {problem}") from None
        if said is None:
            again = f"run it again with: leoronic_retry {record.shown}"
            said, code = [f"nobody has its files; {again}"], 1
        for text in said:
            call.err(f"{record.shown}: {text}")
    return code


# --- what is wrong --------------------------------------------------------------------


def known_nodes(call: Call) -> Steps:
    """Give all nodes; a comrade knows them, a ghost's clairvoyant does."""
    said = yield from call.role.streams.ask("", "nodes", WAIT_S)
    if not said:
        raise control.NoComrade(control.NOBODY)
    return said["nodes"]


def health_of_core(core: Core) -> dict[str, Any]:
    """Give what a comrade answers about the queue and its workers."""
    workers, open_ = core.scheduler.workers.values(), core.scheduler.unfinished
    never = {r.shown: queue.impossible(core, r) for r in islice(open_, HOPELESS)}
    return {
        "failing_runs": [w.name for w in workers if core.scheduler.is_failing(w)],
        "never": {shown: why for shown, why in never.items() if why},
    }


def doctor(call: Call) -> Steps:
    """leoronic_doctor: say what is wrong anywhere in the cluster, and what mends it."""
    call.words(0, 0)
    nodes = yield from known_nodes(call)
    for node in nodes:
        began = time.time()
        if node["state"] != "lost":
            said = yield from call.role.streams.ask(node["id"], "health", WAIT_S)
            node.update(said)
            node["ahead"] = node.get("wall", 0.0) - (began + time.time()) / 2
    found = [(node["name"], *one) for node in nodes for one in findings(node, nodes)]
    for name, text, remedy in found:
        call.line(f"{name}: {text}")
        call.line(f"    {remedy}")
    verdict = counted(len(found), "problem") if found else "all is well"
    if len(nodes) == 1:
        port = nodes[0].get("port", 7117)
        verdict += f". If there are more: is port {port} open, and the cookie the same?"
    call.line(f"{counted(len(nodes), 'node')}, {verdict}")
    return 1 if found else 0


def findings(node: Node, nodes: list[Node]) -> Iterator[Finding]:
    """Say what is wrong with a node, or as it sees others."""
    name, on = node["name"], f"on {node['name']}: "
    if "wall" not in node:
        ends = dict(pair for one in nodes for pair in one.get("failing", ()))
        yield _unreached(node["address"], ends.get(node["address"], ""))
        return
    if "hears" in node:
        yield from _of_links(node, nodes)
    # Most clocks agree with the one in the middle.
    known = sorted((one for one in nodes if "wall" in one), key=lambda n: n["ahead"])
    right = known[(len(known) - 1) // 2]
    apart = node["ahead"] - right["ahead"]
    if abs(apart) > CLOCK_S:
        how = f"{format_duration(abs(apart))} {'ahead of' if apart > 0 else 'behind'}"
        where = on if len(known) > 2 else "on the one that is wrong: "
        remedy = f'{where}sudo date -s "@$(ssh {right["address"]} date +%s)"'
        yield f"its clock is {how} {right['name']}'s", remedy
    newest = max(str(one.get("version", "")) for one in nodes)
    if node["version"] != newest:
        what = f"its Leoronic is {node['version']}, others have {newest}"
        yield what, f"copy the newer folder to it; {on}leoronic_stop; bash leoronic"
    if any(name in one.get("failing_runs", ()) for one in nodes):
        what = "its last runs failed, and others' don't, so it gets few tasks"
        yield what, f"leoronic_get_queue failed; leoronic_drain {name}"
    if node.get("stuck"):
        what = f"it takes no task: {node['stuck']}"
        yield what, on + "df -h; df -i; sudo dmesg | tail"
    never = node.get("never")
    if never and node is next(one for one in nodes if one.get("never")):
        first, why = next(iter(never.items()))
        what = f"{counted(len(never))} can't start, such as {first}: {why}"
        yield what, f"leoronic_why {first}"


def _of_links(node: Node, nodes: list[Node]) -> Iterator[Finding]:
    """Look at whom a comrade hears, and whom it can't dial."""
    port, heard = node["port"], [*node["hears"], node["id"]]
    for other in (one for one in nodes if "hears" in one and one["id"] not in heard):
        what = f"it has no link with {other['name']}. Is TCP port {port} shut there?"
        test = f"nc -vz {other['address']} {port} || sudo ufw allow {port}"
        yield what, f"on {node['name']}: {test}"
    for address, why in node["strange"].items():
        text, _, remedy = why.partition("; ")
        yield f"{address} is no node of this cluster: {text}", remedy
    known = {*node["strange"], *(one["address"] for one in nodes)}
    for address, end in node["failing"]:
        if address not in known:
            what, remedy = _unreached(address, end)
            yield f"{address}: {what}", remedy


def _unreached(address: str, end: str) -> Finding:
    """Word why a node can't be reached, by how dialling it ended."""
    if end == "wrong_cookie":
        return "it has another cookie", f"scp .leoronic_cookie {address}:leoronic/"
    if end == "refused":
        return "nothing listens there", f"on {address}: bash leoronic"
    return "it doesn't answer", f"is it on? ping -c 3 {address}"
