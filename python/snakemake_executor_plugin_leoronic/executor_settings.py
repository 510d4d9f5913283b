"""The executor's options. Snakemake reads their types, which cannot be strings."""

from dataclasses import dataclass, field
from typing import Optional

from snakemake_interface_executor_plugins.settings import ExecutorSettingsBase


@dataclass
class ExecutorSettings(ExecutorSettingsBase):  # type: ignore[misc]
    """Each field NAME is the option --leoronic-NAME."""

    programs: Optional[str] = field(
        default=None,
        metadata={
            "help": "any: allow other machines' own programs; node: use only those",
            "choices": ("mine", "node"),
        },
    )
