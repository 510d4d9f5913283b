"""The tables of system calls agree with libseccomp's, for every architecture."""

import ctypes

import pytest

from leoronic.on_node import system_calls
from node.kernel import question_filter, rename_filter

X86_64, I386, ARM, ARM64 = 0xC000003E, 0x40000003, 0x40000028, 0xC00000B7
OTHER_NAMES = {"fstatat": ["newfstatat", "fstatat64"]}


@pytest.fixture(scope="module")
def number_of():
    """Return a function that gives a call's number, or 0 if it does not exist."""
    try:
        library = ctypes.CDLL("libseccomp.so.2")
    except OSError:
        pytest.skip("needs libseccomp")

    def look_up(architecture, name):
        resolve = library.seccomp_syscall_resolve_name_arch
        names = [each.encode() for each in OTHER_NAMES.get(name, [name])]
        return max(0, *(resolve(ctypes.c_uint(architecture), each) for each in names))

    return look_up


@pytest.mark.parametrize("architecture", system_calls.COLUMNS, ids=hex)
def test_the_pool_monitors_the_right_calls(number_of, architecture):
    column = system_calls.COLUMNS[architecture]
    ours = {call.name: call.numbers[column] for call in system_calls.CALLS}
    ours["seccomp"] = system_calls.SECCOMP[column]
    theirs = {name: number_of(architecture, name) for name in ours}
    for name in "fcntl", "ftruncate":
        theirs[name] = number_of(architecture, name + "64") or theirs[name]
    if architecture == I386:  # libseccomp gives the way through socketcall.
        theirs["socket"] = 359
    if architecture == 0xC00000F3:  # RISC-V leaves that number of ARM's unused.
        theirs["renameat"] = ours["renameat"]
    assert ours == theirs


@pytest.mark.parametrize("architecture", rename_filter.CALLS, ids=hex)
def test_a_view_hears_of_every_rename(number_of, architecture):
    plain, at, with_flags = (
        number_of(architecture, name) for name in ("rename", "renameat", "renameat2")
    )
    assert rename_filter.CALLS[architecture] == (plain or at, at, with_flags)


@pytest.mark.parametrize("architecture", rename_filter.CALLS, ids=hex)
def test_a_view_asks_about_the_right_calls(number_of, architecture):
    theirs = {name: number_of(architecture, name) for name in question_filter.NUMBERS}
    for wide in "fcntl64", "chown32", "lchown32", "fchown32":
        theirs[wide[:-2]] = number_of(architecture, wide) or theirs[wide[:-2]]
    if architecture == I386:  # libseccomp gives the way through socketcall.
        theirs.update(bind=361, connect=362, sendto=369)
    column = question_filter.ARCHITECTURES.index(architecture)
    assert {n: each[column] for n, each in question_filter.NUMBERS.items()} == theirs


def test_a_view_knows_the_number_of_seccomp(number_of):
    families = (I386, X86_64), (ARM, ARM64)
    theirs = [tuple(number_of(each, "seccomp") for each in pair) for pair in families]
    assert list(rename_filter.SECCOMP.values()) == theirs
