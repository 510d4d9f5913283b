"""What a pilot's credential allows, and when borrow asks for pilots."""

import json
import zlib

import pytest

from cluster.working.worker import Identity, RunKeeper
from commands.borrow.borrow_options import parse
from commands.borrow.guard import NOT_ALLOWED, Guard, Verdict
from commands.borrow.policy import BorrowStep, Demand, Pilots, SeenPilots
from commands.port.errors import UsageError
from node.contents.manifest import Entry, Kind, ManifestWriter
from node.links.services import Service
from node.transfer.blocks import DEFLATED, NO_BASE, Block
from records.encoding import decode, text_of
from records.ended import LEASE_ENDED
from records.lease import parse_time_left
from records.needs import File, Needs
from records.record import NewTask, Phase
from records.submitter import DIRECTORY_NAME, VARIABLES_NAME
from taskqueue import Queue
from tests.support.fakes.scheduler_bench import Bench, W

PILOT, COMRADE = "a" * 16, "b" * 16
INPUT, SECRET = "1" * 64, "2" * 64
KEY, RUN = "1-" + COMRADE, "1.1.%s.1" % COMRADE
NOTHING_SEEN = SeenPilots(set(), set())


def granted(command="true", key=KEY, worker=PILOT):
    queue = Queue(lambda *change: None)
    needs = Needs(files=(File("input", INPUT, 5, 0o644),))
    queue.join(queue.new(key, NewTask(command, needs), "home", 1.0))
    queue.grant(key, RUN, worker)
    return queue


def records(queue):
    return {"n": 1, "r": [text_of(record) for record in queue.records.values()]}


def request(verb, by=PILOT, **args):
    return {"to": "", "by": by, "n": 7, "verb": verb, "args": args}


@pytest.fixture
def guard():
    guard = Guard(PILOT, {"pi-7"}.__contains__)
    guard.from_home("RECORDS", records(granted()))
    return guard


def test_a_pilot_cannot_add_a_task(guard):
    added = records(granted("rm -r ~", key="1-" + PILOT))
    assert guard.from_pilot("RECORDS", added).forward == {"n": 1, "r": []}


def test_a_pilot_reports_its_run_but_cannot_change_the_task(guard):
    queue = granted("rm -r ~")
    queue.advance(KEY, RUN, Phase.STARTED, at=2.0)
    queue.change(KEY, "deleted", True)
    (text,) = guard.from_pilot("RECORDS", records(queue)).forward["r"]
    record = decode(text)
    assert (record.command, record.deleted) == ("true", False)
    assert record.runs[RUN].phase is Phase.STARTED


def test_a_pilot_cannot_deny_that_its_run_is_borrowed(guard):
    queue = granted()
    queue.advance(KEY, RUN, Phase.ENDED, exit=0, borrowed=False)
    (text,) = guard.from_pilot("RECORDS", records(queue)).forward["r"]
    assert decode(text).runs[RUN].is_untrusted


@pytest.mark.parametrize(
    "asked",
    [
        request("call"),
        request("collect"),
        request("update", action="store", ticket=""),
        request("content", digest=SECRET, is_file=True),
        request("small", digests=[INPUT, SECRET]),
        request("chain", key="2-" + COMRADE),
        request(Service.VIEW),
        request(Service.CHUNKS, names=[INPUT]),
    ],
)
def test_utilities_and_other_files_are_refused(guard, asked):
    verdict = guard.from_pilot("OPEN", asked)
    assert (verdict.forward, verdict.refusal["error"]) == (None, NOT_ALLOWED)


def test_a_pilot_reads_its_inputs_under_its_own_name(guard):
    asked = request("content", digest=INPUT, is_file=True)
    assert guard.from_pilot("OPEN", asked) == Verdict(asked)
    with pytest.raises(ValueError, match="another node"):
        guard.from_pilot("OPEN", {**asked, "by": COMRADE})


def test_a_pilot_cannot_read_a_trace_that_the_record_of_its_task_names(guard):
    queue, earlier = granted(), "1.1.%s.0" % COMRADE
    queue.grant(KEY, earlier, COMRADE, way="full", trace=[9, SECRET])
    queue.advance(KEY, earlier, Phase.RETURNED, traced=[9, SECRET])
    guard.from_home("RECORDS", records(queue))
    whole = request("content", digest=SECRET, is_file=True)
    for asked in whole, request("small", digests=[SECRET]):
        assert guard.from_pilot("OPEN", asked).refusal["error"] == NOT_ALLOWED


def test_a_pilot_reads_an_earlier_result_but_not_the_digests_in_its_files(guard):
    manifest, large = "3" * 64, "4" * 64
    writer = ManifestWriter()
    mention = b'["%s"]' % SECRET.encode()
    inline = b"".join(writer.inline(Entry("sums", Kind.FILE), [mention]))
    writer.add(Entry("large", Kind.FILE, size=1 << 20, digest=large, base=SECRET))

    def may_read(digest):
        asked = request("content", digest=digest, is_file=True)
        return guard.from_pilot("OPEN", asked).refusal is None

    def answer(data):
        for byte in data:
            guard.from_home("DATA", {"n": -7, "body": bytes([byte])})
        guard.from_home("END", {"n": -7, "body": b""})

    asked = request("chain", key=KEY, known=["from an earlier link"])
    assert guard.from_pilot("OPEN", asked).forward["args"] == {"key": KEY, "known": []}
    answer(json.dumps([[KEY, RUN, COMRADE, 500, manifest, 0, 0]]).encode())
    assert not may_read(large) and may_read(manifest)
    answer(inline + writer.end())
    assert may_read(large)
    answer(mention)
    assert not may_read(SECRET)


def test_a_pilot_reads_the_large_files_of_a_manifest_that_came_compressed(guard):
    manifest, large = "3" * 64, "4" * 64
    writer = ManifestWriter()
    writer.add(Entry("large " * 50, Kind.FILE, size=1 << 20, digest=large))
    text = writer.end()
    guard.from_pilot("OPEN", request("chain", key=KEY))
    chain = json.dumps([[KEY, RUN, COMRADE, 500, manifest, 0, 0]]).encode()
    guard.from_home("END", {"n": -7, "body": chain})
    asked = request("content", digest=large, is_file=True)
    assert guard.from_pilot("OPEN", asked).refusal["error"] == NOT_ALLOWED
    packed = request("content", digest=manifest, is_file=True, is_packed=True)
    assert guard.from_pilot("OPEN", packed).refusal is None
    for byte in Block(DEFLATED, len(text), zlib.compress(text)).encoded():
        guard.from_home("DATA", {"n": -7, "body": bytes([byte])})
    assert guard.from_pilot("OPEN", asked) == Verdict(asked)


def test_differences_refer_only_to_a_base_that_the_pilot_may_read(guard):
    for check in (guard.from_pilot, guard.from_home):
        asked = request("content", digest=INPUT, is_file=True, base=SECRET)
        assert check("OPEN", asked).refusal["error"] == NO_BASE
        asked = request("content", digest=INPUT, is_file=True, base=INPUT)
        assert check("OPEN", asked) == Verdict(asked)


def test_a_pilot_cannot_claim_the_tags_of_other_nodes(guard):
    me = Identity(PILOT, PILOT, "n1-7", "10.0.0.1", tags=["home", "slurm-7"])
    offer = RunKeeper(granted(), me, set(), bool, None, None).offer
    offer["holds"] = ["worker:on borrowed", "worker:on home", "worker:tag home"]
    frame = {"offer": offer, "session": 1, "term": 0, "former": [COMRADE]}
    passed = guard.from_pilot("OFFER", frame).forward
    assert passed["offer"]["tags"] == ["borrowed", "slurm-7"]
    assert (passed["offer"]["holds"], passed["former"]) == (["worker:on borrowed"], [])


def test_a_pilot_cannot_pass_for_the_submitter_or_turn_a_tag_into_its_architecture(
    guard,
):
    me = Identity(
        PILOT, PILOT, "n1-7", "10.0.0.1", lasting_id=COMRADE, architecture="gpu"
    )
    offer = RunKeeper(granted(), me, set(), bool, None, None).offer
    frame = {"offer": offer, "session": 1, "term": 0, "former": []}
    passed = guard.from_pilot("OFFER", frame).forward["offer"]
    assert (passed["lasting_id"], passed["tags"]) == (PILOT[8:], ["borrowed"])


def test_a_pilot_may_read_the_catalog_of_a_task_but_not_its_variables(guard):
    files = File(DIRECTORY_NAME, "c" * 64, 9, 0), File(VARIABLES_NAME, "d" * 64, 9, 0)
    task = NewTask("true", Needs(files=files))
    record = Queue(lambda *change: None).new("7-" + COMRADE, task, "old1", 1.0)
    guard.from_home("RECORDS", {"n": 9, "r": [text_of(record)]})
    asked = (request("small", digests=[file.digest]) for file in files)
    refusals = [guard.from_pilot("OPEN", each).refusal for each in asked]
    assert [refusal is None for refusal in refusals] == [True, False]


def test_a_pilot_does_not_learn_the_digest_of_the_variables(guard):
    task = NewTask("true", Needs(files=(File(VARIABLES_NAME, SECRET, 9, 0),)))
    queue = Queue(lambda *change: None)
    queue.join(queue.new(KEY, task, "old1", 1.0))
    passed = guard.from_home("RECORDS", records(queue)).forward
    assert SECRET not in str(passed) and decode(passed["r"][0]).command == "true"
    assert guard.from_pilot("RECORDS", passed).forward == records(queue)


@pytest.mark.parametrize("name", ["laptop", "gpu", "PI-7", "laptop n1-7", "n1-7"])
def test_a_pilot_cannot_take_the_name_or_a_tag_of_a_node_at_home(guard, name):
    me = Identity(PILOT, PILOT, name, "10.0.0.1", tags=["slurm-7"])
    offer = RunKeeper(granted(), me, set(), bool, None, None).offer
    offer["holds"] = ["worker:on " + name, "worker:is " + name]
    frame = {"offer": offer, "session": 1, "term": 0, "former": []}
    passed = guard.from_pilot("OFFER", frame).forward["offer"]
    assert (passed["name"] == name) == bool(passed["holds"]) == (name == "n1-7")


def test_no_cookie_passes_in_either_direction(guard):
    frame = {"body": b"secret"}
    assert guard.from_home("COOKIE", frame) == Verdict()
    assert guard.from_pilot("COOKIE", frame) == Verdict()


def test_a_pilot_gets_only_tasks_that_fit_its_time_and_have_their_own_directory():
    bench = Bench()
    pilot, own = bench.worker(1, lease=600), {"results": "*"}
    bench.add("in its working directory")
    bench.add("may take longer", timeout=601, **own)
    fitting = bench.add("fits", timeout=600, label="job/1-" + W, **own)
    assert bench.take(pilot) is fitting and bench.pick(pilot) is None
    bench.step(fitting, Phase.ENDED, exit=0, took=500.0)
    like_it = bench.add("has no timeout", label="job/1-" + W, **own)
    assert bench.pick(pilot) is like_it
    assert bench.pick(bench.worker(1, lease=400)) is None


def test_a_task_that_has_outlasted_two_pilots_waits_for_another_machine():
    bench = Bench()
    task, lease = bench.add(results="*"), parse(["--time", "20m"]).seconds
    assert lease == 1200
    for number in 1, 2:
        assert bench.take(bench.worker(number, lease=lease)) is task
        bench.step(task, Phase.RETURNED, why=LEASE_ENDED)
    assert bench.pick(bench.worker(3, lease=lease)) is None
    assert bench.pick(bench.worker(4)) is task


def test_as_many_pilots_are_submitted_as_the_tasks_fill_within_the_limit():
    pilots = Pilots(parse(["-c", "4", "--at-most", "3"]))
    assert pilots.plan(Demand(5, 5, ""), NOTHING_SEEN) == BorrowStep(submit=2)
    assert pilots.plan(Demand(99, 99, ""), NOTHING_SEEN) == BorrowStep(submit=3)
    for job in "123":
        pilots.on_submitted(job)
    assert "--at-most 3" in pilots.plan(Demand(99, 99, ""), NOTHING_SEEN).why_none
    assert pilots.plan(Demand(0, 0, "none"), NOTHING_SEEN).cancel == ["1", "2", "3"]
    assert pilots.plan(Demand(0, 0, "none"), SeenPilots({"1", "3"}, set())).cancel == [
        "2"
    ]


def test_borrow_gives_up_after_three_pilots_that_never_arrive():
    pilots = Pilots(parse([]))
    for job in "123":
        assert not pilots.failure()
        pilots.on_submitted(job)
        assert pilots.on_listing({}, NOTHING_SEEN, Demand(1, 1, "")) == [job]
    assert "3 pilots in a row" in pilots.failure()


@pytest.mark.parametrize("line", ["--time 90", "-m 16", "-c 0", "a b", "--partition=x"])
def test_doubtful_options_are_refused(line):
    with pytest.raises(UsageError):
        parse(line.split())


@pytest.mark.parametrize("word", "--array=1-4 --arr -a2 -W --wait --wrap=ls :".split())
def test_options_after_which_sbatch_makes_no_single_pilot_are_refused(word):
    with pytest.raises(UsageError, match="sbatch cannot be given"):
        parse(["--", "--account=a", "-Aa", "--wait-all-nodes=1", word])
    assert parse(["--", "--account=a", "-Aa", "--wait-all-nodes=1"]).clusters == ""


@pytest.mark.parametrize("line", ["-Mb", "-M a -M b", "--clusters=b", "--cluster b"])
def test_every_spelling_of_the_cluster_is_understood(line):
    words = ["--", *line.split(), "--cluster-constraint=c", "--comment=not -M d"]
    assert parse(words).clusters == "b"


def test_the_time_left_is_parsed_in_each_format_of_slurm():
    times = ["0:59\n", "1:00:00", "2-00:00:01"]
    assert list(map(parse_time_left, times)) == [59, 3600, 172801]
    with pytest.raises(ValueError, match="UNLIMITED"):
        parse_time_left("UNLIMITED")
