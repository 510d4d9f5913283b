"""The build hook that pyproject.toml names: fills the wheel and the source archive."""

from __future__ import annotations

import shutil
import sys
import tempfile
from pathlib import Path

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).parent))

import layout  # noqa: E402


class LayoutHook(BuildHookInterface):
    """Adds the files that layout.py lists."""

    _staging = ""

    def initialize(self, version: str, build_data: dict[str, dict[str, str]]) -> None:
        """Map each source file to its place in the archive."""
        included = build_data["force_include"]
        if self.target_name == "sdist":
            included.update({path: path for path in layout.list_files()})
            return
        if version == "editable":
            raise SystemExit("pip install -e is not supported; run ./leoronic in place")
        self._staging = tempfile.mkdtemp(prefix="leoronic-wheel-")
        layout.stage(Path(self._staging))
        included[self._staging] = f"leoronic-{layout.VERSION}.data/data"
        included.update({str(path): name for name, path in layout.clients().items()})

    def finalize(self, version: str, build_data: object, artifact_path: str) -> None:
        """Remove the staged files."""
        if self._staging:
            shutil.rmtree(self._staging)
