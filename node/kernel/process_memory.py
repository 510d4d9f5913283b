"""Reading the memory of another process, by process_vm_readv(2).

A sealed copy makes thousands of system calls whose arguments must be read, and this
takes less time than opening /proc/PID/mem. All reads share one buffer, so only one
thread may use this module.

The parent process of tasks gets this source from its node, so it must not import
anything of Leoronic's.
"""

from __future__ import annotations

import ctypes

READ_BYTES_MAX = 4096  # enough for any path

_process_vm_readv = ctypes.CDLL(None).process_vm_readv
_ONE = ctypes.c_ulong(1)
_Span = ctypes.c_size_t * 2  # a struct iovec: an address and a size
_buffer = ctypes.create_string_buffer(READ_BYTES_MAX)
_ours = _Span(ctypes.addressof(_buffer), READ_BYTES_MAX)
_theirs = _Span()


def read_memory(pid: int, address: int, size: int) -> bytes:
    """Return up to `size` bytes, and at most READ_BYTES_MAX. Raises OSError."""
    _theirs[0] = address
    _theirs[1] = size
    count = _process_vm_readv(pid, _ours, _ONE, _theirs, _ONE, None)
    if count < 0:
        raise OSError("its memory cannot be read")
    return _buffer.raw[:count]
