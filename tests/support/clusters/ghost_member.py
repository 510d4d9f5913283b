"""A real ghost with the interface of `Member`, for calling utilities on its machine."""

from tests.support.clusters.nodes import Member


class Ghost(Member):
    """A ghost in a folder of its own; utilities call its own control port."""

    def command(self):
        return [self.env["LEORONIC_PYTHON"], str(self.program / "ghost.py")]

    def is_ready(self):
        return " is ready, of " in self.printed()
