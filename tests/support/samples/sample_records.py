"""Sample records, valid and malformed."""

import json
import re

from records.checks import canonical
from records.needs import Needs
from records.record import NewTask
from taskqueue import Queue

W, V = "0123456789abcdef", "fedcba9876543210"
KEY = "1-" + W
RUN_KEY = f"1.1.{W}.1"


def make():
    """Return an empty queue."""
    return Queue(lambda record, old, new: None)


def add(queue, n, writer=W, name="", label="", origin="", **needs):
    """Add a writer's nth task, or a task with its own id; return the record."""
    task = NewTask("true", Needs(**needs), name, label, origin)
    key = f"{n}-{writer}"
    if name:
        key = queue.named_key(task)
    queue.join(queue.new(key, task, "old1", 5.0))
    return queue.records[key]


NEEDS = {"con": False, "cores": 2, "keep": True, "mem": 1024, "pri": -1, "sto": 9}
NEEDS.update({"if": ["queue:done " + KEY, "worker:tag gpu"], "try": 2, "time": 9.0})
NEEDS["files"] = [["in.csv", "ab" * 32, 10, 420]]
DETAIL = {"exit": 0, "cause": "", "at": 1.5, "node": "old1", "out": [3, "ab" * 32]}
GOOD = {"k": KEY, "o": 7, "by": "old1", "at": 5.0, "c": "echo \udcff", "del": True}
GOOD.update({"label": "night/" + KEY, "re": "2-" + V, "gu": "lost 5 times"})
GOOD.update(n=canonical(NEEDS), runs={RUN_KEY: [W, 0, 4, DETAIL]})
# Each line is a field, then JSON values that are invalid for it.
# W is replaced by a writer, D by a digest and _ by a space.
WRONG = r"""
k       null 1 "" "1" "x-W" "01-W" "\u00b2-W" "\u0663-W" "1-W0" [] "-1-W"
k       "1-0123456789ABCDEF" "99999999999999999-W"
o       null -1 1.0 true "1" 99999999999999999
c       null "" 5 "a\u0000b"
by      "é"
at      null "1" true NaN 1e13 1e999
id      null "all" ""
label   null "night" "night/x" "a_b/1-W"
re      null "x"
del     null 1
new     1
n       null 5 {} "" "[]" "null" "{\"new\":1}"
n.cores 0 null true 1.0
n.con   null 0
n.time  "1" NaN
n.if    null "queue:is_first" [5] ["nonsense"] ["queue:done_x"] ["queue:after_a/x"]
n.if    ["worker:has_file_../x"]
n.files null {} [5] [["in"]] [["in","",1,1]] [["","D",1,1]]
runs    null [] {"01.1.W.1":["W",0,0,{}]} {"-1.1.W.1":["W",0,0,{}]}
runs    {"1\u005f0.1.W.1":["W",0,0,{}]} {"_1.1.W.1":["W",0,0,{}]}
runs    {"1.1.x.1":["W",0,0,{}]}
run.0   "w" null
run.1   -1 1.0
run.2   6
run.3   []
exit    256 true
at_     "now"
out     [1] [-1,""] [1,"../x"] [1,"Ab"]
"""


def broken(place, wrong):
    """Return the text of GOOD with an invalid value in one field."""
    wire, (part, _, field) = json.loads(json.dumps(GOOD)), place.partition(".")
    run = wire["runs"][RUN_KEY]
    if part == "n" and field:
        needs = canonical({**NEEDS, field: "?"})
        wrong = json.dumps(needs.replace('"?"', wrong))
    at, name = (run, int(field)) if part == "run" else (wire, part)
    if part in ("exit", "at_", "out"):
        at, name = run[3], part.strip("_")
    at[name] = "?"
    return canonical(wire).replace('"?"', wrong)


MALFORMED = [
    broken(place, re.sub("W", W, one).replace("_", " ").replace("D", "ab" * 32))
    for place, *wrong in map(str.split, WRONG.strip().splitlines())
    for one in wrong
]
MANY = {f"1.1.{W}.{n}": [W, 0, 0, {}] for n in range(1001)}
MALFORMED += [
    broken("runs", json.dumps(MANY)),
    broken("c", json.dumps("x" * 120001)),
    broken("c", json.dumps("\u00e9" * 60001)),
    broken("n", json.dumps("[" * 100000)),
    broken("n.if", json.dumps(["queue:is_first"] * 11001)),
    broken("n.if", '["queue:is_first "]'),
    broken("n.if", '["queue:done x/y-%s"]' % ("a" * 16)),
    broken("runs", '{"%s.1.%s.1":[]}' % ("9" * 100000, W)),
]
