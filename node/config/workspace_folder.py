"""Where a node keeps its workspaces if it cannot write in its working directory.

Seven-field tasks still run there. All others would wait for ever. This may block.
"""

from __future__ import annotations

import errno
import os
from contextlib import suppress

from node.config.node_settings import Settings
from node.terminal import say

FOLDER = "leoronic-work"  # in the home directory, as for a node that `join` starts
REFUSALS = errno.EACCES, errno.EPERM, errno.EROFS


def _refuses_writes(folder: str, user_home: str) -> bool:
    if not os.access(folder, os.W_OK):
        return True
    try:  # An SMB client does not know what its server allows.
        if os.stat(folder).st_dev != os.stat(user_home).st_dev:
            trial = f"{folder}/.leoronic-trial-{os.urandom(4).hex()}"
            os.mkdir(trial, 0o700)
            os.rmdir(trial)
    except OSError as error:
        return error.errno in REFUSALS
    return False


def with_workspace_folder(config: Settings) -> Settings:
    """Return the settings of a node that starts, and tell its user of any change."""
    if not _refuses_writes(config.directory, config.user_home):
        return config
    problem = f"nothing can be written in {config.directory}"
    folder = os.path.join(config.user_home or "/dev/null", FOLDER)
    with suppress(OSError):
        os.mkdir(folder)
    if not os.path.isdir(folder) or _refuses_writes(folder, config.user_home):
        say(f"{problem}, so run, map and add cannot use this node; start it elsewhere")
        return config
    say(f"{problem}, so run, map and add will work in {folder}")
    return config._replace(workspaces=os.path.realpath(folder))
