"""A first session with an installed Leoronic, the same for every kind of package."""

import shlex

POOL = """
from leoronic import Cluster
with Cluster() as pool:
    print(list(pool.map(abs, [-1, -2])))
"""
# Needs an empty HOME and working directory, and settings that keep a node on loopback.
SESSION = """
set -eu
echo text >a.txt
leoronic map 'gzip -k {}' -- a.txt
gzip -dc a.txt.gz
leoronic help run | grep -c -m1 -e --send

leoronic --background >&2
trap 'leoronic stop' EXIT
source leoronic_utilities
leoronic_map 'tr a-z A-Z <{} >{.}.up' -- a.txt
cat a.up
leoronic_run 'source leoronic_utilities; type -t leoronic_add'
"$PYTHON" -c %s
leoronic --ghost --help | grep -c -m1 usage
ls -A ~ | grep cookie
""" % shlex.quote(POOL)
PRINTED = "text\n1\nTEXT\nfunction\n[1, 2]\n1\n.leoronic_cookie\n"
