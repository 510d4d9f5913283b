"""Splitting the cases of a parametrized test between the quick and the slow tier."""

import pytest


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
