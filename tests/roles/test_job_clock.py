"""Who notes the end of a job, and when."""

import time

import pytest

from commands.following.job_period import period_of
from roles.job_clock import JobClock
from tests.support.fakes.offline_cluster import OfflineCluster


@pytest.fixture
def cluster():
    cluster = OfflineCluster("old2")
    cluster.job_clock = JobClock(cluster.core)
    cluster.add_job(2)
    return cluster


def period(cluster):
    cluster.job_clock.note_ends()
    return period_of(cluster.core, cluster.records()[0].label)


@pytest.mark.parametrize("offset", [-86400, 86400])
def test_a_workers_wrong_clock_does_not_change_the_duration(cluster, offset):
    cluster.finish("old1")
    assert not period(cluster).has_ended
    before = time.time()
    cluster.finish("old2", end=before + offset)
    assert period(cluster).has_ended and before <= period(cluster).end <= time.time()


def test_a_retry_extends_it_and_a_later_look_does_not(cluster):
    cluster.finish("old1")
    cluster.finish("old2", exit=1)
    first = period(cluster)
    assert period(cluster) == first
    cluster.ask("retry", "job")
    before = time.time()
    cluster.ask("del_task", "job")
    assert period(cluster).start == first.start and period(cluster).end >= before
