"""A task on a pilot of a real Slurm needs a file that was not sent."""

import pytest

from tests.support.helpers import until
from tests.support.machines.slurmlab import PATIENCE_S, Borrowing, SlurmLab

pytestmark = pytest.mark.timeout(600)
UNSENT = "only for the machines at home\n"


def test_a_task_that_opens_a_dummy_on_a_pilot_runs_again_at_home():
    with SlurmLab() as slurm, slurm.comrade() as home:
        (home.directory / "notes.txt").write_text(UNSENT)
        home.call("leoronic_drain")  # Only a pilot can start the tasks.
        # The name is in no word of the line, so the file is not sent ahead.
        where = 'echo "borrowed=${LEORONIC_BORROWED:-0}"'
        name = '"$(echo txt.seton | rev)"'
        lines = {"looks": f"stat -c %s {name}", "opens": f"cat {name} | tee copy"}
        for job, line in lines.items():
            options = "--programs", "any", "--name", job
            home.call("leoronic_add", *options, f"{where}; {line}")
        looks, opens = (row["id"] for row in home.rows())

        def why():
            return home.call("leoronic_why", opens)

        with Borrowing(home, "-c", "2"):
            until("its run is void", lambda: "was void" in why(), PATIENCE_S)
            until("the other is done", lambda: home.state(looks) == "done", PATIENCE_S)
            assert home.output(looks) == b"borrowed=1\n%d\n" % len(UNSENT)
            assert "it needs notes.txt, which was not sent" in why()
            assert "a borrowed node gets only the files that were sent" in why()
            assert home.state(opens) == "waiting"
            assert not (home.directory / "copy").exists()

            home.call("leoronic_undrain")
            home.call("leoronic_wait", opens, timeout=PATIENCE_S)
            search = "grep -rsl '%s' /home /tmp /var/tmp || :" % UNSENT.strip()
            assert [slurm.on(node, search) for node in ("n1", "n2")] == ["", ""]
        assert home.output(opens).decode() == "borrowed=0\n" + UNSENT
        assert (home.directory / "copy").read_text() == UNSENT
        assert home.row(opens)["attempt"] == 1 and why().count("was void") == 1
        slurm.await_clean()
