"""What the gateway remembers of pilots."""

from commands.borrow.gateway import Gateway
from commands.borrow.guard import Guard


def test_a_pilot_that_is_connecting_during_a_listing_is_not_forgotten():
    gateway = Gateway(b"0" * 64, "session", None)
    guard = gateway._guards["pilot"] = Guard("pilot", lambda name: False)
    gateway.forget(gateway.sightings().arrived - {"7"})
    guard.job = "7"
    assert gateway.sightings().arrived == {"7"}
