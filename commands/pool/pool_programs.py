"""Learns which programs a pool uses, for its packs (node/view/packs/). May block."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from hashlib import sha256

from commands.port.remote_work import WorkSite
from leoronic.shared.handover import LOADED, LoadedPrograms
from node.view.packs.guessing import ALL
from node.view.packs.library import PackLibrary
from node.view.packs.sampling import Sampler


def usage_of_pool(site: WorkSite, folder: str) -> str:
    """Return the key of the pool's usage, or '' if its package is too old to tell."""
    try:
        with open(f"{folder}/{LOADED}", "rb") as file:
            loaded = LoadedPrograms(**json.load(file))
    except (OSError, TypeError, ValueError):
        return ""
    key = sha256(os.fsencode(loaded.name)).hexdigest()[:16]
    library = PackLibrary(site.state, site.contents)
    if loaded.session and not library.recall(key)[0].is_exact:
        sampler = Sampler(None)
        sampler.look(loaded.session)
        footprint = sampler.footprint()
        for module in loaded.modules:
            with suppress(OSError):  # Some lie behind /proc, and the worker may end.
                path = os.path.realpath(module)
                footprint.add(path, os.path.getsize(path), ALL)
        library.learn(key, footprint)
    return key
