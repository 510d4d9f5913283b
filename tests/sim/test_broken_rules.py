"""Each rule of the protocol is broken on purpose, and a test must notice."""

import pytest

from tests.sim.rules import RULES
from tests.support.tiers import extra

QUICK = ["a leader needs all promises", "a write counts once it is synced"]


@pytest.mark.timeout(300)
@pytest.mark.parametrize("text", [*QUICK, *map(extra, sorted({*RULES} - {*QUICK}))])
def test_each_broken_rule_is_caught(text, monkeypatch):
    patch, test = RULES[text]
    monkeypatch.setattr(*patch)
    with pytest.raises(AssertionError):
        test()


def test_each_rule_names_something_that_exists():
    missing = [text for text, (patch, _) in RULES.items() if not hasattr(*patch[:2])]
    assert not missing
