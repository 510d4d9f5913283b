"""Secrets that other variables contain, and git's settings in the environment."""

import base64
import gzip
import json
import os
import subprocess
import zlib

import pytest

from node.software.exported import screen
from tests.support import requires

KEY = "sk-4f9a1c77e02b"
SECRETS = {"API_KEY": KEY, "DB_PASSWORD": "postgres", "PIN_SECRET": 'a"b'}


def packed(data, compress=zlib.compress, encode=base64.urlsafe_b64encode):
    return encode(compress(data)).decode()


@pytest.mark.parametrize(
    "name, value",
    [
        ("DIRENV_DIFF", packed(b'{"p":{},"n":{"SEED":"1"}}')),
        ("__MISE_DIFF", packed(b"\x81\xa4SEED\xa11")),
        ("__shadowenv_data", '00:{"scalars":[{"name":"TOKEN","original":"old"}]}'),
        ("__CONDA_SHLVL_1_API_KEY", "old"),
        ("CONDA_BACKUP_API_KEY", "old"),
        ("__LMOD_STACK_API_KEY", "b2xk"),
        ("__MODULES_PUSHENV_API_KEY", "a&old"),
        ("CURL_ARGS", f"-u ann:{KEY}"),
        ("BASH_FUNC_get%%", f"() {{ curl -u {KEY}; }}"),
        ("LOGIN", base64.b64encode(f"ann:{KEY}".encode()).decode()),
        ("WRAPPED", base64.encodebytes(b"." * 50 + KEY.encode()).decode()),
        ("SAVED", json.dumps({"DB_PASSWORD": "postgres"})),
        ("QUOTED", json.dumps({"PIN_SECRET": 'a"b'})),
        ("STATE", "v1:" + packed(KEY.encode(), gzip.compress).rstrip("=")),
        ("FORMER", packed(b"\x81\xa9OLD_TOKEN\xa3old", encode=base64.b64encode)),
    ],
    ids=lambda text: text if text.isidentifier() else "",
)
def test_no_copy_of_a_secret_is_sent(name, value):
    assert screen({**SECRETS, name: value, "SEED": "1"}).travelling == {"SEED": "1"}


def test_what_does_not_travel_stays_unless_each_task_has_its_own():
    staying = {"API_KEY": KEY, "ARGS": KEY, "DISPLAY": ":0"}
    screened = screen({**staying, "SEED": "1", "PWD": "/a", "TMPDIR": "/b"})
    assert screened == ({"SEED": "1"}, (staying, ["API_KEY", "ARGS"]), {"TMPDIR": "/b"})


def test_a_chance_resemblance_keeps_nothing_back():
    withheld = {"PWD": "/home/ann/p1", "KEYS": "/home/ann", "AUTH_HOST": "db1.lan.org"}
    withheld.update(SECRETS, USE_AUTH="1", NO_TOKEN="", PASS="ann-1984")
    variables = {
        "PGUSER": "postgres",
        "USER": "ann-1984",
        "PYTHONPATH": "/home/ann/p1/lib",
        "DB_HOST": "db1.lan.org",
        "CC": "gcc",
        "MAKEFLAGS": " -- CC=gcc",
        "BASH_FUNC_f%%": '() { [ $USE_AUTH = 1 ] && echo "$API_KEY"; }',
        "_ModuleTable001_": base64.b64encode(b'_ModuleTable_={mT={"gcc"}}').decode(),
        "GRID": packed(b"1,2,3" * 99),
    }
    assert screen({**withheld, **variables}).travelling == variables


@pytest.mark.parametrize(
    "key, value",
    [
        ("http.extraHeader", f"Authorization: Bearer {KEY}"),
        ("http.https://host/.extraheader", f"Cookie: {KEY}"),
        ("sendemail.smtpPass", KEY),
        ("http.proxy", f"http://ann:{KEY}@host"),
        (f"url.https://ann:{KEY}@host/.insteadOf", "https://host/"),
        ("url.ssh://host/.insteadOf", f"https://ann:{KEY}@host/"),
    ],
)
def test_git_works_with_all_its_settings_but_the_secret_one(tmp_path, key, value):
    requires.programs("git")
    ordinary = {"user.name": "A", "credential.helper": "store", "user.signingkey": "F0"}
    exported = {"PATH": os.environ["PATH"], "GIT_CONFIG_COUNT": "4"}
    for n, setting in enumerate([(key, value), *ordinary.items()]):
        exported[f"GIT_CONFIG_KEY_{n}"], exported[f"GIT_CONFIG_VALUE_{n}"] = setting
    sent = screen(exported).travelling
    listed = subprocess.check_output(
        ["git", "config", "--list"], env=sent, cwd=str(tmp_path), text=True
    )
    assert listed.splitlines()[-3:] == ["=".join(each) for each in ordinary.items()]
    assert {**sent, **screen(exported).staying.values} == exported
    assert KEY not in str(sent) and "insteadof=\n" not in listed
    parameters = f"'a.b'='c' '{key}'='{value}'"
    assert not screen({"GIT_CONFIG_PARAMETERS": parameters}).travelling
