"""The virtual machine's tests take minutes each."""

import pytest


def pytest_collection_modifyitems(items):
    for item in items:
        if "/vm/" in str(item.fspath):
            item.add_marker(pytest.mark.timeout(2400))
