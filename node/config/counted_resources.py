"""Counted resources, such as gpu: how they are written, and what a task is told."""

from __future__ import annotations

import re
from typing import Container, Mapping, Sequence

from records.needs import RESOURCE_NAME, RESOURCES_MAX, UNITS_MAX

GPU, CUDA = "gpu", "CUDA_VISIBLE_DEVICES"


def parse_resources(text: str, taken: Container[str]) -> dict[str, int]:
    """Read "gpu=2 scanner", or raise ValueError.

    A resource gets a variable like LEORONIC_GPU, so its name must not be in `taken`.
    """
    counts: dict[str, int] = {}
    for word in re.findall(r"[^\s,]+", text.lower()):
        match = re.fullmatch(f"({RESOURCE_NAME.pattern})(?:=([0-9]{{1,9}}))?", word)
        if match is None or match[1] in counts or match[1].upper() in taken:
            raise ValueError(word)
        counts[match[1]] = int(match[2] or 1)
    if len(counts) > RESOURCES_MAX or max(counts.values(), default=0) > UNITS_MAX:
        raise ValueError(text)
    return {name: count for name, count in counts.items() if count}


def visible_devices(environ: Mapping[str, str]) -> list[str] | None:
    """Return the only GPUs that a node may use, or None if it may use all."""
    return re.findall(r"[^\s,]+", environ[CUDA]) if CUDA in environ else None


def variables_for(
    units: Mapping[str, Sequence[int]], environ: Mapping[str, str]
) -> dict[str, str]:
    """Return the variables that name a run's units. `environ` is the node's."""
    variables = {
        "LEORONIC_" + name.upper(): ",".join(map(str, indices))
        for name, indices in units.items()
    }
    if GPU in units:
        devices = visible_devices(environ)
        variables[CUDA] = ",".join(
            devices[i] if devices else str(i) for i in units[GPU]
        )
    return variables
