"""A line's programs, the variables that are sent, and a machine's software."""

import os
import shutil

import pytest

from commands.software.called import CalledPrograms
from node.software import probing, system
from node.software.exported import screen
from node.software.job_setting import setting_at_home, setting_elsewhere
from node.software.profile import Variables
from records.needs import Needs, decode_needs, encode_needs, text_of_needs
from records.submitter import Submitter
from tests.support import requires


# A name with ! is certain to be called.
@pytest.mark.parametrize(
    "line, expected",
    [
        ("pdftotext {} - | wc -w >{.}.n", "pdftotext! wc!"),
        ("cd out && convert a b; gzip b", "convert! gzip"),
        ("timeout 5 nice R -f x", "timeout! nice x"),
        ("find . -exec identify {} +", "find! identify"),
        ("bash -c 'ffmpeg -i a b'", "bash! ffmpeg"),
        ("bash -lc 'sbatch job'", "bash!"),
        ("for f in *; do oggenc $f; done", "oggenc!"),
        ("pigz x || gzip x", "pigz gzip"),
        ("command -v pigz", ""),
        ("busybox httpd", "busybox!"),
        ("f() { jq .; }; f", "jq"),
        ("module load R; Rscript x; /opt/x/run", "/opt/x/run"),
        ("PATH=bin:$PATH tool", ""),
        ("$CC -c x; $TWO x; $UNSET x; {} x; ./*.sh", "clang!"),
        ("CC=gcc; $CC x", ""),
        ("echo 'convert'; [[ -e x ]]; ~/bin/tool", "~/bin/tool"),
    ],
)
def test_the_programs_that_a_line_calls_are_found(line, expected):
    called = CalledPrograms(line, {"CC": "clang", "TWO": "gcc -O2"})
    assert [
        name + "!" * sure for name, sure in called.names.items()
    ] == expected.split()


@pytest.mark.parametrize(
    "name",
    "GITHUB_TOKEN AWS_SECRET_ACCESS_KEY api_key OPENAI_APIKEY PGPASSWORD MYSQL_PWD "
    "BW_SESSION OP_SESSION_ann DBPASS SMTPPASS dbpwd ROOTPW AUTHORIZATION TS_AUTHKEY "
    "HTTP_AUTHORIZATION BYPASS_TOKEN SORT_KEY_SECRET "
    "DB_PASS SSHPASS SSH_AUTH_SOCK DISPLAY TMPDIR LEORONIC_HOME PWD _".split(),
)
def test_secrets_and_variables_of_a_login_are_not_sent(name):
    assert screen({name: "x"}).travelling == {}


@pytest.mark.parametrize(
    "value",
    [
        "postgres://ann:p@ss@db/x",
        "redis://:hush@db",
        "Server=a;Password=b",
        "https://TOKEN@host",
        "git+https://ghp_a1b2@host/r.git",
        "https://host/a?x=1&api_key=a1",
        "https://host/a?sig=a1",
        "Bearer a1.b2",
        "Basic YTpi",
        "basic dXNlcjpwdw==",
        "-H 'Authorization: token a1'",
        '{"h": "Bearer a1"}',
        "-----BEGIN EC PRIVATE KEY-----\na",
        "-----BEGIN PGP PRIVATE KEY BLOCK-----",
    ],
)
def test_a_value_with_a_password_is_not_sent(value):
    assert screen({"WHERE": value}).travelling == {}


@pytest.mark.parametrize(
    "value",
    [
        "5f1d" * 10,
        "Basic setup",
        "Bearer of bad news",
        "ssh://git@host/r.git",
        "postgres://app_user@db/x",
        "https://host/@ann",
        "https://host?to=a@b.org",
        "--key=2",
        '() { curl -H "Authorization: Bearer $T"; }',
        "-----BEGIN CERTIFICATE-----",
    ],
)
def test_an_ordinary_value_is_sent(value):
    assert screen({"WHERE": value}).travelling == {"WHERE": value}


def test_a_session_with_a_random_value_is_not_sent():
    assert screen({"APP_SESSION": "5f1d" * 10}).travelling == {}


def test_variables_that_only_resemble_secrets_are_sent():
    names = "PATH AUTHOR KEYBOARD MONKEY PASSES TOKENIZERS_PARALLELISM _JAVA_OPTIONS"
    names += " SESSION MRI_SESSION BYPASS_CACHE LOWPASS COMPASS SORT_KEY MAX_TOKENS"
    variables = dict.fromkeys(names.split(), "https://ann@example.org:8080/a")
    assert screen(variables).travelling == variables


def test_the_nodes_lc_all_does_not_override_the_callers_language():
    own = {"PATH": "/bin:/opt/bin", "LC_ALL": "C"}
    caller = Variables({"LANG": "de_DE.UTF-8", "PATH": "/mine:/bin"})
    assert setting_at_home(own, caller).variables == {
        "LC_ALL": None,
        "LANG": "de_DE.UTF-8",
        "PATH": "/mine:/bin:/opt/bin",
    }


def test_without_the_callers_locale_utf_8_still_works():
    requires.programs("locale")
    own, caller = {"PATH": os.environ["PATH"]}, Variables({"LANG": "xx_XX.UTF-8"})
    setting = setting_elsewhere(own, Submitter(), caller, {})
    assert setting.variables == {"LANG": "C.UTF-8"} and not setting.unmet


def test_a_program_needs_its_architecture_and_the_versions_of_its_libraries():
    first, *libraries = probing.requirements_of_file(shutil.which("bash"))
    assert first == "architecture " + system.architecture()
    assert all(probing.meets(text, {}) for text in [first, *libraries])
    (libc,) = [text for text in libraries if " libc.so.6 GLIBC_2." in text]
    assert not probing.meets(libc + "9", {})
    assert not probing.meets("architecture elf-999", {})


@pytest.mark.parametrize(
    "start, expected",
    [
        (b"#!/usr/bin/env -S A=1 Rscript --vanilla\n", ["/usr/bin/env", "Rscript"]),
        (b"#! /bin/sh -e\r\n", ["/bin/sh"]),
        (b"echo\n", []),
        (b"\x7fELF\x02\x01", []),
    ],
)
def test_a_script_needs_its_interpreter(tmp_path, start, expected):
    (tmp_path / "s").write_bytes(start)
    needs = probing.requirements_of_file(str(tmp_path / "s"))
    assert needs == ["program " + name for name in expected]


def test_a_submitter_survives_its_encoding_and_a_link_cannot_leave_the_workspace():
    links = ((".venv", "/home/ann/.venv"),)
    full = Submitter(
        "a", "b", "mine", True, ("c",), ("d",), (("e", 1),), True, links, "f", False
    )
    for submitter in (Submitter(), full):
        needs = Needs(submitter=submitter)
        text = encode_needs(needs)
        assert (decode_needs(text), text_of_needs(needs)) == (needs, text)
    with pytest.raises(ValueError):
        decode_needs(text.replace('".venv"', '"../x"'))
