"""A node limits glibc's heap for itself alone."""

import pytest

from node import _HEAP
from tests.support.clusters.nodes import Member
from tests.support.helpers import environ_of


@pytest.mark.medium
@pytest.mark.parametrize("users", [{}, {"MALLOC_ARENA_MAX": "3"}], ids=["none", "own"])
def test_tasks_get_only_the_users_settings_of_the_heap(users):
    with Member(env={**users, "LC_ALL": ""}) as node:
        seen = node.run("env | grep -e ^MALLOC_ -e ^LC_CTYPE; true").decode()
        assert dict(line.split("=") for line in seen.split()) == users
        started_with = environ_of(node.pid)
        for name, value in (users or _HEAP).items():
            assert started_with[name.encode()] == value.encode()
