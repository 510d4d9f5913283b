"""How long `update` waits for nodes, on a simulated clock."""

import pytest

from commands.setup import rollout

RETURN_S = 120


class RestartingNodes:
    """Stands in for the client and the clock. Calls wait until the laptop is back."""

    def __init__(self, call_s, **back_at):
        self.now = 0
        self._call_s = call_s
        self._back_at = back_at

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds

    def present_nodes(self):
        return []

    def running_settings(self):
        return {"LEORONIC_PORT": "1"}

    def ask_rows(self, verb, *_):
        names = list(self._back_at)
        if verb == "update_status":
            self.now = max(self.now, self._back_at["laptop"]) + self._call_s
            names = [name for name in names if self._back_at[name] <= self.now]
        return [{"name": name, "ticket": name, "problem": ""} for name in names]


@pytest.mark.parametrize("call_s", [0.1, 30])
@pytest.mark.parametrize("laptop_s", [1, 115, 600])
def test_the_wait_for_others_begins_when_this_node_is_back(
    monkeypatch, laptop_s, call_s
):
    nodes = RestartingNodes(call_s, laptop=laptop_s, old2=laptop_s + 100, old3=3600)
    monkeypatch.setattr(rollout, "client", nodes)
    monkeypatch.setattr(rollout, "time", nodes)
    outcomes = {each.name: each.is_back for each in rollout.roll_out(b"", RETURN_S)}
    assert outcomes == {"laptop": True, "old2": True, "old3": False}
