"""The fields of a record belong to the protocol, and an unknown one is reported."""

import pytest

from node.version import FORMAT, PROTOCOL
from records import encoding, needs, record
from records.needs import NEEDS, SUBMITTER
from records.submitter import Submitter
from tests.support.clusters.nodes import Cluster
from tests.support.helpers import copy_program, until
from tests.support.versions.updates import Ghost, edit

# Older nodes set aside a record with any other field or phase. So if this changes after
# a release, raise PROTOCOL and FORMAT in node/version.py, and here.
PROTOCOL_AND_FORMAT = 15, 8
FIELDS = {
    "Record": "k o by who at id label re home c n del gu up free stop got fail fails "
    "disks lost won waits over map to val no nos with for runs",
    "Needs": "mem cores sto con if files keep time try pri res ws own by typed merge "
    "race most units start data halt slip disks prog nested unsent keeper near",
    "Submitter": "id os use one req far size exe ln var rep view site at nested "
    "pool plain missed trace pkg above home paths unlisted usage tools cpu "
    "only direct lean unkept stay setid seen rm out got",
    "Detail": "node at why original sealed breach printed inherits leads behind exit "
    "cause end took out err left large "
    "home borrowed cpu peak oom way caller trace safety budget "
    "traced generation waited "
    "untraced covered whole nospace connected lack void missed "
    "beyond awaits sign blame filled room crowded",
    # These are encoded by position or number.
    "Workspace": "layers stdin env named withheld mirror recipe umask",
    "StartTime": "text delay_s writer due node wall",
    "LargeData": "is_large divisible unlisted_bytes",
    "Layer": "manifest only",
    "File": "name digest size mode",
    "Content": "size digest",
    "Run": "worker inc phase detail",
    "OutputFile": "serial node path start is_filtered first last tasks seen is_tagged",
    "Phase": "GRANTED STARTED LOST RETURNED ENDED UNDONE",
}


def test_the_fields_of_a_record_change_only_with_the_protocol_and_the_format():
    tuples = "Workspace StartTime LargeData Layer File Content Run OutputFile".split()
    found = {
        "Record": encoding.FIELDS,
        "Needs": [name for name, _ in NEEDS.values()],
        "Submitter": SUBMITTER,
        "Detail": encoding.DETAIL,
        "Phase": [record.Phase(number).name for number in range(len(record.Phase))],
        **{
            name: (getattr(needs, name, 0) or getattr(record, name))._fields
            for name in tuples
        },
    }
    assert {name: " ".join(fields) for name, fields in found.items()} == FIELDS
    assert (PROTOCOL, FORMAT) == PROTOCOL_AND_FORMAT


def test_every_field_of_a_record_is_encoded_or_known_to_be_local():
    encoded = {attribute for attribute, _ in encoding.FIELDS.values()}
    local = {"state", "digest", "text", "same", "group_shape"}
    assert set(record.Record.__slots__) == encoded | local
    assert set(needs.Needs._fields) == set(NEEDS)
    assert len(Submitter._fields) == len(SUBMITTER)
    assert list(record.Detail.__annotations__) == list(encoding.DETAIL)


@pytest.mark.slow
def test_a_comrade_and_a_ghost_report_a_field_that_they_do_not_know():
    cluster = Cluster(2)
    newer, older = cluster.nodes
    ghost = cluster.node("127.0.0.31", kind=Ghost, env={"LEORONIC_TAGS": "far"})
    newer.program = copy_program(newer.top / "program")
    edit(newer.program / "records/needs.py", '"pri", ', '"rank", ')
    with cluster:
        ghost.start()
        older.stop()  # A leader that does not know the task could not grant it.
        newer.add("true", "worker:tag far", options="--priority 1")
        problem = "this version knows no field 'rank'"
        until("it is logged", lambda: problem in ghost.told())
        older.start()
        until("it is logged", lambda: problem in older.told())
        until("all have met", lambda: len(newer.ready()) == 3)
        code, out, _ = newer.ask("doctor")
        assert (code, out.decode().count(problem)) == (1, 2), out
