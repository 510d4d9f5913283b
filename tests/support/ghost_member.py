"""A ghost's control port in front of an offline comrade."""

from tests.support.nodes import Member


class Ghost(Member):
    """A ghost in a folder of its own; its utilities ask its control port."""

    def command(self):
        return [self.env["LEORONIC_PYTHON"], str(self.program / "ghost.py")]

    def is_ready(self):
        return " is ready, of " in self.printed()
