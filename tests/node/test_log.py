"""The log file: its entries, its rotation, and disks that fail."""

import os
import time

from node.log import LOG_BYTES_MAX, LOG_CHARS_MAX, LOG_LINES_MAX, LogFile, open_log
from node.terminal import say


def test_each_log_entry_is_dated_escaped_and_bounded_in_length(tmp_path, capsys):
    text = "a name\x1b[2J\r\x07\x9b\u202e of\ttwo\nlines \u00e9"
    escaped = "a name\\x1b[2J\\r\\x07\\x9b\\u202e of\\ttwo\nlines \u00e9\n"
    say(text)
    assert capsys.readouterr().err == "leoronic: " + escaped
    log = LogFile(str(tmp_path / "log"))
    log.write(text)
    log.write("x" * 1000000)  # as from a peer
    log.close(10)
    lines = (tmp_path / "log").read_text("utf-8").splitlines(True)
    assert time.strptime(lines[0][:19], "%Y-%m-%d %H:%M:%S")
    assert "".join(lines[:2])[20:] == escaped
    assert len(lines[2]) < LOG_CHARS_MAX + 30


def test_a_long_log_is_rotated(tmp_path):
    path = tmp_path / "log"
    log = LogFile(str(path))
    path.write_bytes(b"x" * LOG_BYTES_MAX)
    for text in ("last", "new"):
        log.write(text)
    log.close(10)
    assert path.read_text()[20:] == "new\n"
    assert (tmp_path / "log.old").read_bytes().endswith(b" last\n")
    with open(open_log(str(path)), "ab", 0) as stderr:  # as with --background
        path.write_bytes(b"x" * LOG_BYTES_MAX)
        log = LogFile(str(path))
        log.write("last")
        log.close(10)
        stderr.write(b"a task's")
    assert path.read_text() == "a task's"


def test_a_hanging_or_missing_disk_does_not_block_logging(tmp_path):
    os.mkfifo(str(tmp_path / "log"))  # Opening it blocks until there is a reader.
    for path in (tmp_path / "no" / "log", tmp_path / "log"):
        log = LogFile(str(path))
        for i in range(2 * LOG_LINES_MAX):
            log.write("line %d" % i)
        log.close(0.1)
    with open(str(path)) as file:
        assert file.readline().endswith(" line 0\n")
