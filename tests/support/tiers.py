"""Splitting the cases of a parametrized test between the tiers of tests/README.md."""

import pytest


def slow(*values, **more):
    """Return a parameter of the slow tier."""
    return pytest.param(*values, marks=pytest.mark.slow, **more)


def extra(*values, **more):
    """Return a parameter of the extra tier."""
    return pytest.param(*values, marks=pytest.mark.extra, **more)


def in_ci(*values, **more):
    """Return a parameter of a test in the laboratory that CI runs too."""
    return pytest.param(*values, marks=pytest.mark.ci, **more)


def seed_tiers(quick, total):
    """Return two parameters: a range of the first seeds, and the rest, marked extra."""
    return [
        pytest.param(range(quick), id="first"),
        extra(range(quick, total), id="rest"),
    ]


def extra_after(count, seeds):
    """Return each seed as a parameter; all but the first `count` are marked extra."""
    return [*seeds[:count], *map(extra, seeds[count:])]


def slow_except(cases, *quick):
    """Return the cases as parameters, of which all but `quick` are marked slow.

    A tuple has the values of several parameters.
    """
    assert all(case in cases for case in quick), quick
    return [
        pytest.param(
            *(case if isinstance(case, tuple) else [case]),
            marks=() if case in quick else pytest.mark.slow,
        )
        for case in cases
    ]
