"""leoronic borrow on a site with two clusters, which needs slurmdbd and a database."""

import pytest

from tests.support.helpers import until
from tests.support.machines.slurmlab import (
    PACKAGES,
    PATIENCE_S,
    SLURM_CONF,
    Borrowing,
    SlurmLab,
)

pytestmark = pytest.mark.timeout(600)
ACCOUNTING = """
exec </dev/null >/run/accounting.log 2>&1
database="--no-defaults --datadir=/run/database --user=root"
mariadb-install-db $database
mariadbd $database --socket=/run/database.socket --skip-grant-tables &
until mariadb-admin --no-defaults -S /run/database.socket ping; do sleep 1; done
slurmdbd
until sacctmgr -i add cluster lab other; do sleep 1; done
"""
DATABASE_CONF = """\
DbdHost=login
StorageType=accounting_storage/mysql
StorageHost=127.0.0.1
StorageUser=root
"""
OTHER = "mkdir -p /run/other; export SLURM_CONF=/etc/slurm/other.conf; "
QUIET = " </dev/null >/dev/null 2>&1"


class TwoClusters(SlurmLab):
    """The clusters `lab` and `other`, on the same machines."""

    packages = (*PACKAGES, "slurmdbd", "mariadb-server-core", "mariadb-client")
    slurm_conf = SLURM_CONF + (
        "AccountingStorageType=accounting_storage/slurmdbd\n"
        "AccountingStorageHost=login\n"
    )

    def _write_files(self):
        super()._write_files()
        other = self.slurm_conf.replace("=lab", "=other").replace("/slurm-", "/other/")
        other += "SlurmctldPort=7817\nSlurmdPort=7818\n"
        other += "SlurmctldPidFile=/run/other/c.pid\nSlurmdPidFile=/run/other/d.pid\n"
        (self.top / "etc/slurm/other.conf").write_text(other)
        (self.top / "etc/slurm/slurmdbd.conf").write_text(DATABASE_CONF)
        (self.top / "etc/slurm/slurmdbd.conf").chmod(0o600)

    def _start_accounting(self):
        self.on("login", ACCOUNTING)
        self.on("login", OTHER + "slurmctld -c -L /run/other/log" + QUIET)
        self.on("n1", OTHER + "slurmd -L /run/other/log" + QUIET)

    def jobs(self):
        listing = self.on("login", "squeue -h -M all -o 'job %i %T'").splitlines()
        return [line for line in listing if line.startswith("job")]

    def count(self, cluster):
        return self.on("login", "squeue -h -M %s -o job" % cluster).count("job")


@pytest.fixture(scope="module")
def lab():
    with TwoClusters() as started:
        state = "sinfo -h -M other -p short -o %t || :"
        until(
            "a node is idle", lambda: "idle" in started.on("login", state), PATIENCE_S
        )
        yield started


def add(home, line):
    home.call("leoronic_map", "--no-wait", "--on", "borrowed", line, "--", *"1234")


@pytest.mark.parametrize(
    ("words", "variables"),
    [(["--clusters=other"], ""), ([], "export SBATCH_CLUSTERS=other")],
)
def test_pilots_on_another_cluster_are_counted_and_cancelled(lab, words, variables):
    with lab.customs(home={".bashrc": variables}), lab.comrade() as home:
        with Borrowing(home, "--at-most", "2", "--", *words) as borrow:
            add(home, "touch ~/started{}; sleep 500")
            lab.await_starts(2)
            borrow.await_saying("--at-most 2 is reached")
            assert (lab.count("lab"), lab.count("other")) == (0, 2)
        assert "cancelled 2 pilots" in borrow.said()
    lab.await_clean()


def test_with_a_choice_of_clusters_all_pilots_follow_the_first(lab):
    words = ["--at-most", "2", "--", "-M", "lab,other", "--begin=now+1hour"]
    with lab.comrade() as home, Borrowing(home, *words) as borrow:
        add(home, "echo")
        borrow.await_saying("--at-most 2 is reached")
        assert sorted([lab.count("lab"), lab.count("other")]) == [0, 2]
    lab.await_clean()


def test_pilots_that_a_federation_moves_are_counted_and_cancelled(lab):
    lab.on("login", "sacctmgr -i add federation both clusters=lab,other")
    siblings = "scontrol show federation"
    until(
        "the federation is formed",
        lambda: "Yes/Yes" in lab.on("login", siblings),
        PATIENCE_S,
    )
    lab.on("login", "scontrol update PartitionName=short State=DOWN")
    with lab.comrade() as home, Borrowing(home) as borrow:
        add(home, "touch ~/started{}; sleep 500")
        for times in (1, 2):
            lab.await_starts(1)
            borrow.await_saying("has arrived", times)
            assert lab.count("other") == 1
            if times == 1:
                lab.on("login", "scancel -M other -u guest")
        assert borrow.said().count("submitted job") == 2
        borrow.interrupt()
        assert "cancelled 1 pilot" in borrow.said() and "cannot" not in borrow.said()
    lab.await_clean()
