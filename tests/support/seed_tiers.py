"""Dividing the seeds of a random test between the quick and the slow tier."""

import pytest


def seed_tiers(quick, total):
    """Return two parameters: a range of the first seeds, and the rest, marked slow."""
    return [
        pytest.param(range(quick), id="first"),
        pytest.param(range(quick, total), id="rest", marks=pytest.mark.slow),
    ]


def slow(*values, **more):
    """Return a parameter that only the slow tier runs."""
    return pytest.param(*values, marks=pytest.mark.slow, **more)
