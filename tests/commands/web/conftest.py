"""A cluster, its page and a browser, which the tests of one file share."""

import pytest

from tests.support.browser import browser_at
from tests.support.clusters.nodes import Cluster


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, first=91) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def address(cluster):
    """The page's address and key."""
    url, _, key = cluster.nodes[0].call("leoronic_web").strip().partition("?key=")
    return url, key


@pytest.fixture(scope="module")
def browser(address, tmp_path_factory):
    with browser_at("?key=".join(address), tmp_path_factory) as started:
        yield started


@pytest.fixture(autouse=True)
def _empty_queue_afterwards(request):
    cluster = "cluster" in request.fixturenames and request.getfixturevalue("cluster")
    yield
    if cluster:
        cluster.reset()
