"""What the receipts note when direct runs end at the same time."""

from node.receipts.disk_looks import DiskLooks
from node.receipts.receipt_store import ReceiptStore
from node.receipts.recording import Recorder, RunEnding


def test_a_run_that_is_recorded_late_does_not_hide_a_later_write(tmp_path, monkeypatch):
    store, log = ReceiptStore(str(tmp_path / "receipts")), tmp_path / "log"

    def append(task):
        ending = RunEnding("", "", task, 1, is_blind=True, is_direct=True)
        disk = DiskLooks(str(tmp_path), store)
        recorder = Recorder(disk, None, ending._replace(named=["log"]))
        assert recorder.begin() == ""
        with log.open("a") as file:
            file.write("line\n")
        return recorder

    def overtake():
        monkeypatch.undo()
        append("second").end(True, {})
        return store.together()

    first = append("first")
    monkeypatch.setattr(store, "together", overtake)
    first.end(True, {})
    (noted,) = store.writes_at(str(log))
    assert noted.version.size == log.stat().st_size == 10
