"""The instruction sets that a processor has, as a short text. Pure (D6).

Every task of a job stores its submitter's, so the text is a hexadecimal mask over
NAMES. Only names that give programs further instructions are listed: /proc/cpuinfo
also has some that merely differ between kernels.
"""

from __future__ import annotations

from typing import Collection

from records.checks import matching

_X86 = """cmov mmx sse sse2 pni ssse3 sse4_1 sse4_2 sse4a popcnt abm cx16 lahf_lm movbe
aes pclmulqdq xsave xsavec xsaveopt avx avx2 f16c fma fma4 xop tbm bmi1 bmi2 adx rdrand
rdseed rdtscp rdpid fsgsbase sha_ni gfni vaes vpclmulqdq clflushopt clwb movdiri
movdir64b serialize waitpkg rtm 3dnow 3dnowprefetch avx_vnni avx512f avx512bw avx512cd
avx512dq avx512vl avx512ifma avx512vbmi avx512_vbmi2 avx512_vnni avx512_bitalg
avx512_vpopcntdq avx512_bf16 avx512_fp16 amx_tile amx_int8 amx_bf16""".split()
_ARM = """vfp vfpv3 vfpv4 vfpd32 neon idiva fp asimd pmull sha1 sha2 sha3 sha512 crc32
atomics fphp asimdhp asimdrdm asimddp asimdfhm jscvt fcma lrcpc ilrcpc i8mm bf16 sve
sve2""".split()
NAMES = (*_X86, *_ARM)  # Records store positions, so new names go at the end.
# A feature that is typical of each of the levels v2, v3 and v4 of x86-64.
LEVELS = ("sse4_2", "avx2", "avx512f")

parse_features = matching("[0-9a-f]{0,100}")


def _mask_of(flags: Collection[str]) -> int:
    return sum(1 << at for at, name in enumerate(NAMES) if name in flags)


_AES = _mask_of(["aes"])
_OF_ARM_64 = _mask_of(["asimd"])
_OF_ARM_32 = _mask_of(_ARM[: _ARM.index("fp")])


def text_of(flags: Collection[str]) -> str:
    """Return the text for the flags of /proc/cpuinfo."""
    return "%x" % _mask_of(flags)


def is_older(own: str, submitters: str) -> bool:
    """Return whether a processor lacks some features of another one of its family."""
    has = _mask_in(own)
    wanted = _mask_in(submitters)
    shared = has & wanted & ~_AES  # Both families have that name.
    return bool(shared and wanted & ~has)


def _mask_in(text: str) -> int:
    """Return the mask that a text stands for.

    A 64-bit kernel for ARM leaves out the names of 32-bit features, so they are added.
    """
    mask = int(text or "0", 16)
    return mask | _OF_ARM_32 if mask & _OF_ARM_64 else mask


def level_of(own: str) -> int:
    """Return a processor's level of x86-64, from 1 to 4."""
    return 1 + sum(int(own or "0", 16) >> NAMES.index(name) & 1 for name in LEVELS)
