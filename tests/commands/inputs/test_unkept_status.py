"""Which code asks for a part of a file's status that a copy lacks."""

import pytest

from commands.inputs.unkept_status import first_use


@pytest.mark.parametrize(
    "text, use",
    [
        ("find d -type f \\\n  -amin +30 -delete", "-amin"),
        ("find . ! -newerat 2020-01-01", "-newerat"),
        ("find . -ctime -1", "-ctime"),
        ("run(['find', '-links', '1'])", "-links"),
        ("[ $(stat -c %X $f) -lt $t ] && rm $f", "stat -c %X"),
        ("ls -1 -tu | tail -n +5 | xargs rm", "ls -1 -tu"),
        ("if p.stat().st_atime < t: p.unlink()", "st_atime"),
        ("unlink if -A $_ > 30", "if -A $"),
        ("find . -mtime +3 -newer a -newermt 2020-01-01; ls -lt --color", ""),
        ("stat -c %Y a | sort -u; declare -A x; time.ctime()", ""),
        ("# find -atime\nos.utime(p, (s.st_atime, s.st_mtime))", ""),
    ],
)
def test_a_use_is_named(text, use):
    assert first_use(["true", text]) == use
