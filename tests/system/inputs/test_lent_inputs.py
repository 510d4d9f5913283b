"""Large inputs, which a view reads from the store, behave like local files."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from node.contents.hashing import digest_of
from node.view.worker.lending import DIRECT_BYTES_MIN, LENT_BYTES_MIN, has_data_layers
from records.ways import Way
from tests.support.clusters.every_way import VIEWS, in_ways
from tests.support.clusters.large_data import Gate
from tests.support.helpers import children_of, until

pytestmark = pytest.mark.slow
SIZE = LENT_BYTES_MIN + 12345


@pytest.fixture(
    params=[SIZE, pytest.param(DIRECT_BYTES_MIN + 12345, marks=pytest.mark.extra)]
)
def work(caller, request):
    top = caller.top
    (top / "work/part").mkdir(parents=True)
    (top / "work/whole").mkdir()
    for name in ("big", "part/big", "part/other", "whole/big"):
        (top / "work" / name).write_bytes(os.urandom(request.param))
    return top / "work"


def files_of(top):
    files = (path for path in top.rglob("*") if path.is_file())
    return {p.relative_to(top): (p.stat().st_mode, p.read_bytes()) for p in files}


@pytest.mark.parametrize(
    "line",
    [
        "sha256sum big part/big; stat -c '%h %a %s %Y' big",
        "gzip -n big",
        "echo more >>big",
        "printf x | dd of=part/big bs=1 seek=9 conv=notrunc status=none",
        "sed -i 1d big",
        "exec 3<>big; wc -c <big",
        "mv big part/moved; mv part/big big",
        "chmod 600 big",
        "rm big part/big; ls . part",
        "perl -e 'rename q(whole), q(renamed) or exit 1'; ls whole/big 2>&1 | wc -l",
    ],
)
def test_a_line_gives_its_local_result(caller, work, line):
    local = work.with_name("local")
    shutil.copytree(str(work), str(local))
    expected = subprocess.check_output(["bash", "-c", line], cwd=str(local)).decode()
    (work.parent / "line").write_text(line)
    code, out, err = caller.sh('leoronic_run --mirror "$(<../line)"', work)
    assert (code, out) == (0, expected), err
    assert files_of(work) == files_of(local)


def test_tasks_see_the_version_of_the_add_and_not_each_others_writes(caller, work):
    before = subprocess.check_output(["cksum", "big"], cwd=str(work)).decode()
    script = (
        f"leoronic_drain {caller.worker.address}\n"
        "leoronic_map --no-wait --name later --results '*.none' "
        "'cksum big; echo {} >>big' -- 1 2 3 4 5 >&2; echo new >big\n"
        f"leoronic_undrain {caller.worker.address}; leoronic_wait later >&2\n"
        "leoronic_get_output later"
    )
    code, out, err = caller.sh(script, work)
    assert (code, out) == (0, before * 5), err


@in_ways(*VIEWS)
def test_only_an_input_that_is_written_gets_a_copy(caller, work):
    # The workspaces of other tests may still be there.
    size = (work / "big").stat().st_size + 1
    for name in ("big", "part/big"):
        os.truncate(str(work / name), size)
    gate = Gate(caller)
    line = f"cat big part/big | wc -c; exec 3<>big; {gate.line}"
    caller.check(f"leoronic_add --name job '{line}'", work)
    gate.await_start()
    files = caller.worker.directory.glob(".*/upper/**/big")
    assert [p.parent.name for p in files if p.stat().st_size == size] == ["upper"]
    gate.open()
    assert caller.check("leoronic_wait job; leoronic_get_output job") == f"{2 * size}\n"


@in_ways(*VIEWS)
def test_an_input_that_leaves_the_store_during_a_run_is_fetched(caller, work):
    digest = digest_of((work / "big").read_bytes())
    (work / "evict").write_text(f'rm "$LEORONIC_HOME/files/{digest}"')
    code, out, err = caller.sh("leoronic_run 'sh evict && sha256sum big'", work)
    assert (code, out.split()) == (0, [digest, "big"]), err


@in_ways(Way.FULL, Way.LOCAL)
def test_the_largest_inputs_bypass_the_server_if_the_kernel_can(caller):
    def servers():
        return children_of(caller.worker.pid, b"node.view.server.view_server")

    def served_bytes():
        (pid,) = servers()
        return int(Path(f"/proc/{pid}/io").read_text().split()[3])

    until("the views of earlier tests have ended", lambda: not servers())
    data = os.urandom(4 * DIRECT_BYTES_MIN)
    caller.check("mkdir -m 750 d; touch d/other; leoronic_run 'sha256sum d/other'")
    (caller.folder / "d/a b,c").write_bytes(data)
    line, before = 'sha256sum d/a*; stat -c "%h %a %u %y" d/a*', served_bytes()
    assert caller.check(f"leoronic_run '{line}'") == caller.check(line)
    assert (served_bytes() - before < len(data)) == has_data_layers()
    caller.check("leoronic_run 'cp d/a* copy; echo >>d/a*; mv d/a* moved'")
    assert (caller.folder / "copy").read_bytes() == data
    assert (caller.folder / "moved").read_bytes() == data + b"\n"
    assert (caller.folder / "d").stat().st_mode & 0o777 == 0o750
