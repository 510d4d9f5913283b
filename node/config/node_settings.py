"""A node's settings, read from the environment.

This is the only module that reads LEORONIC_* settings. It writes nothing and sends
nothing. The first wrong value stops the start with a Misuse that says what the value
must be; none is silently replaced by its default.

To add a setting, add a row to SETTINGS, a field to Settings and a line to
`read_settings`.
"""

from __future__ import annotations

import os
import pwd
import re
import socket
from typing import Callable, Mapping, TypeVar

from node.config import homes
from node.config.cookie import cookie_places
from node.config.counted_resources import CUDA, GPU, parse_resources, visible_devices
from node.config.hours import Hours, parse_hours
from node.errors import Misuse
from records.compat import NamedTuple
from records.units import SIZE_BYTES_MAX, format_size, parse_size

T = TypeVar("T")

# The last label is not a number, so a mistyped address is not taken for a name.
HOST_NAME = re.compile(r"(\w[\w-]{0,62}\.)*(?!\d+\.?$|0x)\w[\w-]{0,62}\.?", re.ASCII)


class Definition(NamedTuple):
    """A setting's default, and its meaning, which also says what values it takes."""

    default: str
    meaning: str


SETTINGS = {
    "HOME": Definition("", "a directory for this node's state; not where tasks run"),
    "ADDRESS": Definition("", "the one IPv4 address that this node listens on"),
    "PORT": Definition("7117", "a port up to 65535, the same on all nodes"),
    "PEERS": Definition("", "IPv4 addresses or host names to connect to as well"),
    "DISCOVERY": Definition("on", "on, or off to contact only the peers"),
    "COOKIE_FILE": Definition("", "the file with the cluster's shared secret"),
    "CORES": Definition("", "the number of cores for tasks, 1 or more"),
    "MEMORY": Definition("", "the memory for tasks: 512M, 2G, or bytes"),
    "TAGS": Definition("", "this node's initial tags, separated by blanks"),
    "RELAY_CORE": Definition("auto", "auto to keep a core for serving ghosts, or off"),
    "NICE": Definition("0", "0 to 19: how far tasks yield to other programs"),
    "HOURS": Definition("", "the times and days to work, such as: 22-7 sat sun"),
    "YIELD": Definition("off", "on to pause while other programs are busy, or off"),
    "BATTERY": Definition("on", "on, or off to pause while running on battery"),
    "MAX_TEMP": Definition("", "30 to 120: pause above this many degrees Celsius"),
    "VIEW": Definition("on", "on, or off to neither mount nor serve views"),
    "RESOURCES": Definition("", "what tasks may ask for by --needs: gpu=2 scanner=1"),
    "DISKLESS": Definition("off", "on if its files are lost with the power, or off"),
    "COPY_LIMIT": Definition("1G", "the size up to which files are copied and kept"),
}
# What Leoronic itself sets, in the user's shell and for the commands that it runs.
NOT_SETTINGS = (
    *("ID", "TASK_ID", "RUN", "ATTEMPT", "NODE", "STORAGE", "WORKSPACE", "BORROWED"),
    *("POOL_CALL", "POOL_ENVIRONMENT", "JOB", "DONE", "FAILED", "VIEW_ROOT", "LIMITS"),
    *("POOL_WAY", "GPU", "OLDER_PROCESSOR", "PROGRAMS"),
)


class Settings(NamedTuple):
    """The settings in force, and what follows from where the node was started."""

    home: str
    address: str  # '': all of this machine's
    port: int
    peers: tuple[str, ...]
    discovery: bool
    cookie_file: str  # '': the usual places
    cores: int | None  # None: the machine's
    memory: int | None
    tags: tuple[str, ...]
    relay_core: bool
    nice: int
    hours: Hours | None  # None: always
    yields: bool
    battery: bool
    max_temp: int | None
    view: bool
    resources: Mapping[str, int]
    diskless: bool
    copy_limit: int

    program: str  # the folder of the scripts
    directory: str  # the working directory
    workspaces: str  # the same, unless workspace_folder.py has chosen another
    hostname: str  # one word
    user_home: str  # '' if this user has none
    receipts: str  # their folder
    former_homes: tuple[str, ...]  # default state directories of an earlier release
    given: Mapping[str, str]  # what the environment sets, without LEORONIC_


def read_settings(
    environ: Mapping[str, str], program: str, role: str = "comrade"
) -> Settings:
    """Read and check every setting, or raise Misuse for the first wrong one.

    `program` is the folder of the scripts, and `role` is 'comrade' or 'ghost'. If the
    default state directory turns out to be in use (two ghosts started at once), call
    this again.
    """
    texts = {name: environ.get("LEORONIC_" + name, "").strip() for name in SETTINGS}

    def read(name: str, parse: Callable[[str], T]) -> T:
        try:
            return parse(texts[name] or SETTINGS[name].default)
        except (KeyError, ValueError):
            wrong = f"LEORONIC_{name} is {ascii(texts[name])[1:-1]}"
            raise Misuse(f"{wrong}; it must be {SETTINGS[name].meaning}") from None

    directory = _working_directory()
    user_home = _user_home(environ)
    hostname = re.sub(r"[^A-Za-z0-9._-]", "_", socket.gethostname()) or "localhost"
    home = _path(environ.get("LEORONIC_HOME", ""))  # blanks count, as they do in bash
    if home and os.path.realpath(home) == os.path.realpath(directory):
        text = "LEORONIC_HOME is this directory, where tasks run; choose another one"
        raise Misuse(text)
    address = read("ADDRESS", _address)
    state = home or homes.default_home(user_home, role)
    return Settings(
        home=state,
        address=address,
        port=read("PORT", _number(1, 65535)),
        peers=read("PEERS", _addresses),
        discovery=read("DISCOVERY", _switch("on")) and not address.startswith("127."),
        cookie_file=_path(texts["COOKIE_FILE"]),
        cores=read("CORES", _number(1, 2**31 - 1)) if texts["CORES"] else None,
        memory=read("MEMORY", _number(1, SIZE_BYTES_MAX)) if texts["MEMORY"] else None,
        tags=tuple(dict.fromkeys(texts["TAGS"].split())),
        relay_core=read("RELAY_CORE", _switch("auto")),
        nice=read("NICE", _number(0, 19)),
        hours=read("HOURS", parse_hours) if texts["HOURS"] else None,
        yields=read("YIELD", _switch("on")),
        battery=read("BATTERY", _switch("on")),
        max_temp=read("MAX_TEMP", _number(30, 120)) if texts["MAX_TEMP"] else None,
        view=read("VIEW", _switch("on")),
        resources=_within_devices(read("RESOURCES", read_resources), environ),
        diskless=read("DISKLESS", _switch("on")),
        copy_limit=read("COPY_LIMIT", _number(1, SIZE_BYTES_MAX)),
        program=os.path.abspath(program),
        directory=directory,
        workspaces=directory,
        hostname=hostname,
        user_home=user_home,
        receipts=homes.receipts_for(state, user_home, "leoronic__temporary" in environ),
        former_homes=() if home else homes.former_homes(user_home, hostname, role),
        given={name: text for name, text in texts.items() if text},
    )


def _working_directory() -> str:
    try:
        return os.getcwd()
    except OSError:
        text = "this directory has been removed; cd to another one and start again"
        raise Misuse(text) from None


def _user_home(environ: Mapping[str, str]) -> str:
    try:
        return environ.get("HOME") or pwd.getpwuid(os.getuid()).pw_dir
    except KeyError:  # the user has no entry in the password file
        return ""


# --- parsers: each returns a value or raises ValueError -------------------------------


def is_unicast(address: str) -> bool:
    """Return whether this is one host's IPv4 address. Names are not resolved."""
    try:
        return 0 < socket.inet_pton(socket.AF_INET, address)[0] < 224
    except (OSError, TypeError, ValueError):
        return False


def _address(text: str) -> str:
    if text and not is_unicast(text):
        raise ValueError(text)
    return text


def _addresses(text: str) -> tuple[str, ...]:
    words = re.findall(r"[^\s,]+", text)
    return tuple(
        word if HOST_NAME.fullmatch(word) else _address(word) for word in words
    )


def _number(least: int, most: int) -> Callable[[str], int]:
    """Return a parser for a number or a size within these limits."""

    def parse(text: str) -> int:
        number = parse_size(text)
        if not least <= number <= most:
            raise ValueError(text)
        return number

    return parse


def read_resources(text: str) -> dict[str, int]:
    """Read counted resources, whose variables must not be those that Leoronic sets."""
    return parse_resources(text, {*SETTINGS, *NOT_SETTINGS, "PYTHON"} - {GPU.upper()})


def _within_devices(
    counts: dict[str, int], environ: Mapping[str, str]
) -> dict[str, int]:
    devices = visible_devices(environ)
    if devices is not None and counts.get(GPU, 0) > len(devices):
        raise Misuse(
            f"LEORONIC_RESOURCES has gpu={counts[GPU]}, but {CUDA} lists "
            f"{len(devices)}; change one of them"
        )
    return counts


def _switch(word_for_on: str) -> Callable[[str], bool]:
    """Return a parser that accepts this word and 'off'."""

    def parse(text: str) -> bool:
        if text not in (word_for_on, "off"):
            raise ValueError(text)
        return text == word_for_on

    return parse


def _path(text: str) -> str:
    return os.path.abspath(os.path.expanduser(text)) if text else ""


# --- showing them ---------------------------------------------------------------------


class SettingRow(NamedTuple):
    """One setting as leoronic_config shows it."""

    name: str
    value: str  # the one in force
    origin: str  # 'environment', 'default' or 'the machine'
    meaning: str


def describe(
    settings: Settings, machine_cores: int, machine_memory: int
) -> list[SettingRow]:
    """Return every setting with the value in force and where that comes from."""
    cookies = cookie_places(settings)
    computed = {
        "HOME": settings.home,
        "PEERS": " ".join(settings.peers),
        "DISCOVERY": "on" if settings.discovery else "off",
        "COOKIE_FILE": next(filter(os.path.lexists, cookies), cookies[0]),
        "CORES": str(settings.cores or machine_cores),
        "MEMORY": format_size(settings.memory or machine_memory),
        "TAGS": " ".join(settings.tags),
    }
    rows = []
    for name, (default, meaning) in SETTINGS.items():
        if name in settings.given:
            origin = "environment"
        elif name in ("ADDRESS", "CORES", "MEMORY"):
            origin = "the machine"
        else:
            origin = "default"
        value = computed.get(name, settings.given.get(name, default))
        rows.append(SettingRow("LEORONIC_" + name, value, origin, meaning))
    return rows


def lines_of(row: SettingRow) -> tuple[str, str]:
    """Return the two lines that show a setting."""
    value = f"{row.value or '(empty)'} ({row.origin})"
    return f"  {row.name:<21} {value}", f"{'':24}{row.meaning}"


def help_table(settings: Settings, machine_cores: int, machine_memory: int) -> str:
    """Return the settings in force as the text that --help prints."""
    rows = describe(settings, machine_cores, machine_memory)
    return "".join(line + "\n" for row in rows for line in lines_of(row))


def place_notice(settings: Settings) -> str:
    """Return a warning for get_all_files, if the node was started in ~ or in /."""
    if settings.directory not in ("/", os.path.realpath(settings.user_home or "/")):
        return ""
    return (
        f"this copies all of {settings.directory}, where this node was started. To "
        "collect only the files of tasks, start it in a folder of its own"
    )
