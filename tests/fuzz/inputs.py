"""How many inputs each fuzz test reads, and in which tier.

`bash tests/run --fuzz N` sets LEORONIC_FUZZ_INPUTS; one case then reads all N inputs.
"""

import os

import pytest

from tests.support.tiers import seed_tiers

QUICK_INPUTS = 40
IS_REQUESTED = "LEORONIC_FUZZ_INPUTS" in os.environ
INPUTS = int(os.environ.get("LEORONIC_FUZZ_INPUTS", "1000"))
if IS_REQUESTED:
    NUMBERS = [pytest.param(range(INPUTS), id="all")]
else:
    NUMBERS = seed_tiers(QUICK_INPUTS, INPUTS)
