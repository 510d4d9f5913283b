"""Results that version 1.3 has stored are checked when they are delivered."""

import shutil

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.nodes import await_component
from tests.support.fakes.round_trips import tree, write
from tests.support.helpers import until
from tests.support.versions.releases import checkout


@in_ways(Way.FULL)
def test_files_outside_the_directory_arrive_only_where_the_job_could_write(caller):
    release = checkout("8d4505f")
    release.chmod(0o755)
    programs = {node: node.program for node in (caller.node, caller.worker)}
    for node in programs:
        node.stop()
    for node in programs:
        shutil.rmtree(node.home)
        node.program = release
        node.start()
    await_component([*programs])
    gate, false_home = caller.shared / "gate", f"'.leoronic_outside{caller.home}'"
    pause = f"echo >{gate}$1; while test -e {gate}$1; do :; done"
    write(caller.home, **{".bashrc": "mine"})
    forge = (
        f"mkdir -p {false_home}/.leoronic_update; echo >{false_home}/.leoronic_update/x"
    )
    write(caller.folder, good=f"echo 1 >../r; {pause}", bad=f"{forge}; {pause}")
    caller.check("leoronic_drain")
    until("it is drained", lambda: caller.worker.ready() == [caller.worker.address])
    good, bad = caller.check("leoronic_add sh good 1; leoronic_add sh bad 2").split()
    until("both have written", lambda: len(list(caller.shared.glob("gate*"))) == 2)
    caller.node.stop()
    for path in caller.shared.glob("gate*"):
        path.unlink()
    until("both are done", lambda: set(caller.worker.states().values()) == {"done"})
    caller.worker.stop()
    for node, program in programs.items():
        node.program = program
        node.start()
    _, out, err = caller.sh(
        f"for t in {good} {bad}; do leoronic_wait $t; echo $?; done"
    )
    assert out.split() == ["0", "1"] and "this job may not write to" in err
    assert tree(caller.top)["r"] == "1\n" and tree(caller.home)[".bashrc"] == "mine"
