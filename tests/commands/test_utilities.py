"""leoronic_utilities in a real bash, against a control port that follows a script."""

import os
import pwd
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from node.config.node_settings import read_settings
from tests.support.helpers import PATIENCE_S
from tests.support.shells import (
    HOSTILE,
    UTILITIES,
    FakeControl,
    ask,
    bash,
    environment,
    terminal,
)

ODD = (
    b"  \\ \\n %s -n * \x01\x7f\x80\xff\xe9 \xc3( \xe2\x82 \r\t'\"$(id)  "  # as a line
)
NOT_RUNNING = b"leoronic: Leoronic is not running on this machine "
CUT_SHORT = b"may or may not have been carried out"

# The functions that call the node; the others run the script `leoronic`.
FUNCTIONS = re.findall(r"leoronic__ask ([a-z_]+) \"\$@\"", UTILITIES.read_text())
STATE = r"""
state() {
	declare -p | command grep -vE "$CHANGING"
	declare -F | command grep -vE ' leoronic(_|$)'
	set -o; shopt || :; trap -p; alias; umask; pwd; ls "/proc/$$/fd"
}
"""
CHANGING = "^declare -[^ ]+ (_|BASH_.*|BASHPID|S?RANDOM|EPOCH.*|SECONDS|U|LINENO)(=|$)"


@pytest.fixture
def control(tmp_path):
    server = FakeControl(tmp_path / "a home")
    yield server
    server.close()


@pytest.mark.parametrize("options", ["", HOSTILE], ids=["plain", "hostile"])
def test_sourcing_defines_functions_and_changes_nothing_else(options):
    env = environment(None, CHANGING=CHANGING)
    script = STATE + options + '\n. "$U"\nstate'
    states = [bash(script, dict(env, U=path)) for path in ("/dev/null", str(UTILITIES))]
    assert states[0][0] == 0 and len(states[0][1]) > 1000
    assert states[0] == states[1]
    assert bash('. "$U"', env) == (0, b"", b"")


def test_a_call_changes_nothing_but_the_id(control):
    call = "leoronic_add_task x >/dev/null"
    script = HOSTILE + '%s; state >"$D/1"; %s; state >"$D/2"' % (call, call)
    env = environment(control.home, D=str(control.home), CHANGING=CHANGING)
    control.answer = b"L n-1\nX 0\n"
    assert bash(STATE + '. "$U"\n' + script, env) == (0, b"", b"")
    before, after = ((control.home / n).read_bytes() for n in "12")
    assert len(before) > 1000
    assert before == after and b'LEORONIC_ID="n-1"' in after


@pytest.mark.parametrize("shell", ["dash", "zsh", "busybox sh"])
def test_another_shell_is_pointed_to_the_command(shell):
    if not shutil.which(shell.split()[0]):
        pytest.skip("there is no %s here" % shell)
    command = [*shell.split(), "-c", '. "$U"; echo "code $?"']
    done = subprocess.run(command, env=environment(None), capture_output=True)
    assert done.stdout == b"code 2\n"
    assert done.stderr.startswith(b"leoronic: ") and done.stderr.count(b"\n") == 1


def test_each_function_passes_all_its_arguments_on(control):
    odd = b"--flag '' ' a  b ' '*' $'new\\nline\\n' '$(id)' '\\' -- -n '%s' '\xff\xe9'"
    words = [b"--flag", b"", b" a  b ", b"*", b"new\nline\n", b"$(id)", b"\\", b"--"]
    words += [b"-n", b"%s", b"\xff\xe9"]
    assert len(FUNCTIONS) > 30
    for name in FUNCTIONS:
        call, verb = b"leoronic_" + name.encode(), name.encode()
        control.requests.clear()
        assert ask(control, call + b" " + odd + b"; " + call) == (0, b"", b"")
        assert [r.arguments for r in control.requests] == [[verb] + words, [verb]]


def test_requests_of_all_sizes_arrive_whole(control):
    # Around the size of one write, and megabytes.
    script = "for n in {960..1010}; do leoronic_why $(printf %0${n}d 0); done\n"
    script += 'x=$(head -c 1500000 /dev/zero | tr "\\0" "\\n"; echo .)\n'
    assert ask(control, script + 'leoronic_add_tasks_from_str "$x"') == (0, b"", b"")
    *sizes, large = (r.arguments[1] for r in control.requests)
    assert list(map(len, sizes)) == list(range(960, 1011))
    assert large == b"\n" * 1500000 + b"."


def test_the_comrade_is_told_the_callers_directory(control, tmp_path):
    (tmp_path / "real one").mkdir()
    (tmp_path / "link").symlink_to("real one")
    script = 'cd "$T/link"; N; PWD=/elsewhere; N; unset PWD; N; rmdir "$T/real one"; N'
    script = script.replace("N", "leoronic_nodes")
    assert ask(control, script, T=str(tmp_path)) == (0, b"", b"")
    link, real = (str(tmp_path / name).encode() for name in ("link", "real one"))
    assert [r.cwd for r in control.requests][:3] == [link, real, real]
    assert len(control.requests) == 4


@pytest.mark.medium
@pytest.mark.parametrize("locale", ["C", "C.UTF-8", "xx_XX.UTF-8"])
def test_lines_are_passed_on_byte_by_byte_and_the_code_returned(locale, control):
    lines = [ODD, b"", *(bytes([n]) for n in range(1, 256) if n != 10)]
    # bash itself warns once about a missing locale.
    _, _, complaint = ask(control, ":", LC_ALL=locale)
    text = b"".join(line + b"\n" for line in lines)
    for code in (0, 1, 2, 3, 124):
        answer = b"".join(b"L %s\nE %s\n" % (line, line) for line in lines)
        ran = ask(control, "leoronic_nodes", answer + b"X %d\n" % code, LC_ALL=locale)
        assert ran == (code, text, complaint + text)


@pytest.mark.parametrize("size", [0, 1, 100, 65536, 3000000])
def test_output_is_passed_on_byte_by_byte(size, control):
    data = (bytes(range(256)) * (size // 256 + 1))[:size]
    block = b"O %d\n%s" % (size, data)
    answer = block + b"E between\n" + block + b"L last\nX 0\n"
    expected = (0, data + data + b"last\n", b"between\n")
    assert ask(control, "leoronic_get_output n-1", answer) == expected


def test_progress_is_drawn_over_itself(control):
    answer = b"P 1 of 2\nP 2 of 2\nP \nX 0\n"
    drawn = b"\r\033[K1 of 2\r\033[K2 of 2\r\033[K"
    assert ask(control, "leoronic_wait", answer) == (0, b"", drawn)


@pytest.mark.parametrize(
    "call, answer, left",
    [
        ("add_task x", b"L n-1\nX 0\n", b"n-1"),
        ("add_tasks_from_str x", b"O 4\nn-1\nL n-2\nX 0\n", b"n-2"),
        ("retry all", b"O 4\nn-1\nL n-2\nX 0\n", b"n-2"),
        ("add_task x", b"L n-1\nX 1\n", b"old"),
        ("add_task x", b"L n-1\n", b"old"),
        ("add_task x", b"X 0\n", b"old"),
        ("get_tags", b"L a_tag\nX 0\n", b"old"),
    ],
)
def test_an_add_that_succeeds_leaves_its_last_id_in_a_variable(
    call, answer, left, control
):
    script = "LEORONIC_ID=old; leoronic_%s >/dev/null; echo $LEORONIC_ID" % call
    assert ask(control, script, answer)[1] == left + b"\n"


def test_everything_works_in_a_hostile_shell(control):
    for name in FUNCTIONS:
        script = HOSTILE + "leoronic_%s 'a b' || echo failed; \\echo end" % name
        answer = b"O 3\n0\x001L L X_0\nE E\nP 1\nX 0\n"
        expected = (0, b"0\x001L X_0\nend\n", b"E\n\r\033[K1")
        assert ask(control, script, answer) == expected, name


def test_calls_work_in_scripts_substitutions_pipes_and_the_background(control):
    script = "set -e; leoronic_del_task x; echo not here"
    assert ask(control, script, b"E why\nX 1\n") == (1, b"", b"why\n")
    script = """
	set -euo pipefail
	id=$(leoronic_add_task x); echo "<$id>"
	leoronic_add_task x | { read -r id; echo "($id)"; }
	leoronic_add_task x & wait $!; echo "$?"
	leoronic_add_task x <&- ; f() { local LEORONIC_ID; leoronic_add_task x; }; f
	"""
    out = b"<n-1>\n(n-1)\nn-1\n0\nn-1\nn-1\n"
    assert ask(control, script, b"L n-1\nX 0\n") == (0, out, b"")


def test_an_add_forks_nothing(control):
    # Pids are assigned in order: with no fork between, the second is the next one.
    script = """
	for n in {1..30}; do
		: & before=$!; wait
		leoronic_add_task 1K 1 1K true '' '' 'echo hello' >/dev/null
		: & wait; echo $(($! - before))
	done
	"""
    assert b"1" in ask(control, script, b"L n-1\nX 0\n")[1].split()


@pytest.mark.parametrize(
    "lines", [b"L a line\n" * 20000, b"O 3000000\n" + b"x\n" * 1500000]
)
def test_a_reader_that_exits_early_causes_no_error_message(lines, control):
    for options in ("", "set -o pipefail;"):
        script = options + "leoronic_get_queue | head -n 1; echo ${PIPESTATUS[0]}"
        code, out, err = ask(control, script, lines + b"X 0\n")
        assert (code, err, out.splitlines()[1]) == (0, b"", b"141")


def test_a_full_disk_behind_stdout_is_reported_and_stderr_may_be_closed(control):
    for answer in (b"L a\nX 0\n", b"O 1\naX 0\n"):
        code, _, err = ask(control, "leoronic_get_queue >/dev/full", answer)
        assert code == 1 and err.startswith(b"leoronic: cannot write to stdout")
    script = "leoronic_add_task x 2>&-; echo $? $LEORONIC_ID"
    assert ask(control, script, b"E m\nL id\nX 0\n") == (0, b"id\n0 id\n", b"")
    assert ask(control, "leoronic_wait 2>&-", b"E why\nX 1\n") == (1, b"", b"")


def assert_unreachable(ran, *words):
    code, _, err = ran
    assert code == 3
    assert err.startswith(b"leoronic: ") and err.count(b"\n") == 1
    assert all(word in err for word in words), err


def test_without_a_comrade_the_message_says_how_to_start_one(control, tmp_path):
    script = '. "$U"; leoronic_get_queue'
    for home in (None, tmp_path):
        ran = bash(script, environment(home, HOME=str(tmp_path)))
        assert_unreachable(ran, NOT_RUNNING, bytes(tmp_path), b"leoronic --background")
    for content in ("", "7117\n", "7117\nabc", "\n\n\n", "x\ny\nz\n"):
        (tmp_path / "control").write_text(content)
        assert_unreachable(
            bash(script, environment(tmp_path)), b"leoronic --background"
        )
    control.close()
    ran = ask(control, "set -euo pipefail; leoronic_get_queue")
    assert_unreachable(ran, b"%d" % control.port, b"leoronic --background")


def test_an_answer_cut_short_anywhere_says_that_the_call_may_have_been_done(control):
    whole = b"E a\nO 3\nb\0\nP c\nL d\nX 0"
    for length in range(len(whole) + 1):
        ran = ask(control, "leoronic_del_task x 2>&1 >/dev/null", whole[:length])
        err = ran[1].replace(b"\r\033[Kc", b"").replace(b"a\n", b"", length >= 4)
        assert_unreachable((ran[0], b"", err), CUT_SHORT)


def test_another_service_at_the_port_is_not_taken_for_a_node(control):
    for answer in (b"HTTP/1.1 400 Bad Request\r\n", b"SSH-2.0-x\r\n", b"LX 0\n", b"\n"):
        assert_unreachable(ask(control, "leoronic_add_task x", answer + b"X 0\n"))


def test_a_peer_that_hangs_up_at_once_leaves_the_shell_alive(control):
    control.reads_request = False
    script = "x=$(head -c %d /dev/zero | tr '\\0' '\\n'; echo x)\n"
    script += 'for n in {1..20}; do leoronic_add_tasks_from_str "$x"; done; echo alive'
    for size in (1, 1000, 100_000):
        code, out, err = ask(control, script % size, b"")
        assert (code, out) == (0, b"alive\n")
        assert err.count(CUT_SHORT) == 20 == err.count(b"\n")


@pytest.fixture
def hurried(tmp_path):
    """Return a copy of the functions that checks on the node after 1 s, not 4."""
    text = UTILITIES.read_text()
    assert text.count("-t 4 ") == 1
    (tmp_path / "hurried").write_text(text.replace("-t 4 ", "-t 1 "))
    return str(tmp_path / "hurried")


def test_a_call_gives_up_on_the_silent_port_of_a_comrade_that_is_gone(control, hurried):
    gone = subprocess.Popen(["true"])
    gone.wait()
    control.write_control(gone.pid)
    control.stays_open = True
    ran = ask(control, "leoronic_wait", b"", U=hurried)
    assert_unreachable(ran, b"%d" % control.port)


@pytest.mark.slow
def test_a_silent_but_living_comrade_is_waited_for(control, hurried):
    # In the second case, a byte arrives just as the timeout expires.
    for control.pause_s, control.early in ((2.5, 0), (1.5, 1)):
        ran = ask(control, "set -e; leoronic_wait", b"L x\nX 0\n", U=hurried)
        assert ran == (0, b"x\n", b"")


@pytest.mark.slow
def test_a_suspended_comrade_is_reported_once(control, hurried):
    stopped = subprocess.Popen(["sleep", "60"])
    try:
        stopped.send_signal(signal.SIGSTOP)
        control.write_control(stopped.pid)
        control.pause_s = 2.5
        code, out, err = ask(control, "set -e; leoronic_wait", U=hurried)
        assert (code, out, err.count(b"\n")) == (0, b"", 1)
        assert err.endswith(b"continue it with: kill -CONT %d\n" % stopped.pid)
    finally:
        stopped.kill()
        stopped.wait()


def test_the_default_home_is_the_comrades_or_else_a_ghosts(tmp_path):
    home = read_settings({"HOME": str(tmp_path)}, "").home
    for name in ("-ghost12", "-ghost3", ""):
        server = FakeControl(Path(home + name))
        server.answer = b"L from%s\nX 0\n" % name.encode()
        env = environment(None, HOME=str(tmp_path), HOSTNAME="another")
        ran = bash('set -f; . "$U"; leoronic_nodes', env)
        server.close()  # Its control file stays, and is skipped from now on.
        assert ran == (0, b"from%s\n" % name.encode(), b"")


def test_an_empty_home_variable_is_treated_as_unset():
    for change in ("HOME=", "unset HOME"):  # The account's home is used, as in Python.
        script = '. "$U"; %s; leoronic_nodes; [[ -n ${HOME+x} ]]' % change
        code, _, err = bash(script, environment(None))
        assert pwd.getpwuid(os.getuid()).pw_dir.encode() + b"/.leoronic/" in err
        assert code == (change != "HOME=")  # HOME is unchanged.


def test_a_given_home_is_the_only_one_asked_with_or_without_a_tilde(control, tmp_path):
    env = environment(None, LEORONIC_HOME="~/a home", HOME=str(tmp_path))
    assert bash('. "$U"; leoronic_nodes', env) == (0, b"", b"")
    assert control.requests
    (tmp_path / "a home-ghost1").symlink_to(control.home)
    control.home.rename(tmp_path / "a home-ghost2")
    assert_unreachable(ask(control, "leoronic_nodes", HOME=str(tmp_path)))


def test_ctrl_c_ends_the_wait_and_closes_the_connection(control):
    control.answer = b"P 1 of 2\n"
    control.stays_open = True
    descriptors = b"echo =$?= /proc/$$/fd/* ==\n"
    with terminal(control) as shell:
        shell.type(descriptors)
        shell.expect(b"\n=0=")
        before = shell.expect(b"==")
        shell.expect(b"PROMPT")
        shell.type(b"leoronic_wait\n")
        shell.expect(b"1 of 2")
        shell.type(b"\x03")
        assert control.hung_up.wait(PATIENCE_S)
        shell.expect(b"PROMPT")
        shell.type(descriptors)
        shell.expect(b"\n=")
        assert shell.expect(b"=")[-3:] in (b"130", b"128")  # bash 4.0 returns 128.
        assert shell.expect(b"==") == before


def test_the_comrade_is_told_which_streams_are_terminals_and_their_width(control):
    ask(control, "leoronic_nodes; COLUMNS=132; leoronic_nodes")
    with terminal(control) as shell:
        shell.type(b"COLUMNS=99; leoronic_nodes </dev/null; leoronic_nodes | cat\n")
        shell.expect(b"PROMPT")
    told = [(r.columns, r.terminals) for r in control.requests]
    assert told == [(b"80", b""), (b"132", b""), (b"99", b"12"), (b"99", b"02")]


def test_a_shell_and_its_subshells_have_the_same_identity(control):
    script = "leoronic_nodes; x=$(leoronic_nodes); (leoronic_nodes) | cat"
    ask(control, script)
    first = {request.shell for request in control.requests}
    ask(control, script)
    assert len(control.requests) == 6 and len(first) == 1
    assert len({request.shell for request in control.requests}) == 2


def test_output_needs_no_gnu_tools(control, tmp_path):
    if not shutil.which("busybox"):
        pytest.skip("BusyBox is not installed")
    for name in ("head", "dd", "cat"):
        (tmp_path / name).symlink_to(shutil.which("busybox"))
    path = "%s:%s" % (tmp_path, os.environ["PATH"])
    answer = "O 3\né\nL more\nX 0\n".encode()
    ran = ask(control, "leoronic_run x", answer, PATH=path)
    assert ran == (0, "é\nmore\n".encode(), b"")


def test_tab_offers_the_nodes_candidates(control):
    control.answer = b"L first-job\nX 0\n"
    with terminal(control) as shell:
        for line in (b"leoronic_wait fi", b"leoronic wait fi"):
            shell.type(line + b"\t")
            shell.expect(b"first-job ")
            shell.type(b"\x15")  # Ctrl-U clears the line
    words = [b"complete", b"1", b"leoronic_wait", b"fi"]
    assert [request.arguments for request in control.requests] == [words, words]


def test_a_script_of_an_interactive_shell_gets_the_function_and_so_the_id(control):
    control.answer = b"L a1\nX 0\n"
    with terminal(control) as shell:
        shell.type(b"""bash -c '. "$U"; leoronic add true; echo "[$LEORONIC_ID]"'\n""")
        shell.expect(b"[a1]")
