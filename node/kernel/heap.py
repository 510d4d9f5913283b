"""Returning free memory to the kernel. node/__init__.py has the heap's settings."""

from contextlib import suppress


def trim() -> None:
    """In a thread: return the free pages in the middle of the C library's heap.

    `free` returns only those at its end. Loading ctypes costs up to 0.3 MiB, so this
    pays only after much work.
    """
    with suppress(AttributeError, ImportError, OSError):  # no ctypes, or not glibc
        import ctypes

        ctypes.CDLL(None).malloc_trim(0)
