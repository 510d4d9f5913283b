"""What the receipts note when direct runs end at the same time."""

from node.receipts.disk_looks import DiskLooks
from node.receipts.receipt import FileVersion, LeftFile
from node.receipts.receipt_store import ReceiptStore
from node.receipts.recording import Recorder, RunEnding


def run_directly(store, path, mode, text):
    """Begin a direct run that writes to a file, and return its recorder."""
    ending = RunEnding("", "", text, 1, is_blind=True, is_direct=True)
    disk = DiskLooks(str(path.parent), store)
    recorder = Recorder(disk, None, ending._replace(named=[path.name]))
    assert recorder.begin() == ""
    with path.open(mode) as file:
        file.write(text)
    return recorder


def test_of_runs_in_turn_the_last_counts_even_within_a_tick(tmp_path, monkeypatch):
    def look_coarsely(disk, path, look=DiskLooks.look):
        version = look(disk, path)
        return version and version._replace(modified_ns=1, changed_ns=1)

    monkeypatch.setattr(DiskLooks, "look", look_coarsely)
    store, scratch = ReceiptStore(str(tmp_path / "receipts")), tmp_path / "scratch"
    for text in "longer", "short":
        run_directly(store, scratch, "w", text).end(True, {})
    (noted,) = store.writes_at(str(scratch))
    assert noted.version.size == len("short")


def test_a_run_that_is_recorded_late_does_not_hide_a_later_write(tmp_path, monkeypatch):
    store, log = ReceiptStore(str(tmp_path / "receipts")), tmp_path / "log"

    def overtake():
        monkeypatch.undo()
        run_directly(store, log, "a", "more\n").end(True, {})
        return store.together()

    first = run_directly(store, log, "a", "line\n")
    monkeypatch.setattr(store, "together", overtake)
    first.end(True, {})
    (noted,) = store.writes_at(str(log))
    assert noted.version.size == log.stat().st_size == 10


def test_a_write_of_another_task_during_the_check_is_no_edit(tmp_path, monkeypatch):
    store, log = ReceiptStore(str(tmp_path / "receipts")), tmp_path / "log"
    run_directly(store, log, "w", "line\n").end(True, {})
    recorder = run_directly(store, log, "a", "")
    added_ns = log.stat().st_ctime_ns
    basis = recorder._basis._replace(added_ns=added_ns, checked_ns=1, outputs=["log"])
    recorder._basis = basis
    recorder._earlier = {"log": LeftFile(FileVersion(1))}

    def write_meanwhile(*words):
        while log.stat().st_ctime_ns == added_ns:
            log.write_text("line\nmore\n")
        return []

    monkeypatch.setattr(store, "writes_at", write_meanwhile)
    assert recorder.edited() == set()
    recorder._basis = basis._replace(added_ns=log.stat().st_ctime_ns)
    assert recorder.edited() == {str(log)}
