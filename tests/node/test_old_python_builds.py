"""Support for Pythons built with old kernel headers, such as conda-forge's 3.7."""

import re
import subprocess
import sys

from node import program
from tests.support.helpers import CHECKOUT

# The names that conda-forge's Python 3.7.12 lacks and a 3.7 built on Debian 12 has.
MISSING = {
    "os": "GRND_.* O_PATH O_TMPFILE RWF_.* SEEK_DATA SEEK_HOLE getrandom",
    "resource": "RLIMIT_RTTIME prlimit",
    "select": "EPOLLEXCLUSIVE",
    "socket": "AF_ALG AF_VSOCK ALG_.* CAN_.* IPV6_DONTFRAG IPV6_.*PATHMTU MSG_FASTOPEN "
    "NETLINK_CRYPTO SOL_ALG SOL_RDS TCP_FASTOPEN TCP_NOTSENT_LOWAT TCP_USER_TIMEOUT",
    "time": "CLOCK_BOOTTIME",
}
PATTERNS = {module: "|".join(names.split()) for module, names in MISSING.items()}
WITHOUT_THEM = f"""
import re, sys
for name, pattern in {PATTERNS!r}.items():
    module = __import__(name)
    for missing in filter(re.compile(pattern).fullmatch, dir(module)):
        delattr(module, missing)
sys.path += [{str(CHECKOUT)!r}, {str(CHECKOUT / "python")!r}]
import comrade, ghost, node.loop, node.relay, leoronic.modules
print(node.loop.clock() > 0, leoronic.modules._process_start() > 0)
"""


def test_nodes_and_the_pool_load_and_read_the_clock_without_those_names():
    printed = subprocess.check_output([sys.executable, "-I", "-c", WITHOUT_THEM])
    assert printed == b"True True\n"


def test_no_source_file_uses_one_of_those_names():
    uses = [
        rf"\b{module}\.(?:{names})\b|from {module} import .*\b(?:{names})\b"
        for module, names in PATTERNS.items()
    ]
    pattern = re.compile("|".join(uses).replace("_.*", r"_\w*"))
    sources = [path for path in program.list_files() if path.endswith(".py")]
    found = {path: pattern.findall((CHECKOUT / path).read_text()) for path in sources}
    assert "net.py" in found and not {path: x for path, x in found.items() if x}
