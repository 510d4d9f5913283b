"""Whether this Python can encrypt links, and which cipher its OpenSSL prefers.

This module imports nothing of ours and, until it is asked, nothing that loads OpenSSL.
"""

import os
import sys

REMEDY = (
    "install a Python whose module ssl has OpenSSL 1.1.1 or newer, and start the node "
    "with it. On Debian: apt install python3, or libssl-dev before you compile Python"
)

# Python has no call to choose a cipher of TLS 1.3. The default, AES, costs three to
# five times as much as ChaCha20 on a processor without instructions for it. AES remains
# for an OpenSSL that was built without ChaCha20.
VARIABLE = "OPENSSL_CONF"
SETTINGS = b"""openssl_conf = modules
[modules]
ssl_conf = contexts
[contexts]
system_default = every_context
[every_context]
Ciphersuites = TLS_CHACHA20_POLY1305_SHA256:TLS_AES_256_GCM_SHA384
"""


def problem() -> str:
    """Return why this Python cannot encrypt links, or ''."""
    try:
        import ssl
    except ImportError as error:
        return f"{sys.executable} has no usable module ssl ({error})"
    if not ssl.HAS_TLSv1_3:
        return f"{sys.executable} has {ssl.OPENSSL_VERSION}, which lacks TLS 1.3"
    return ""


def pipe_with(content: bytes) -> int:
    """Return a descriptor that yields a short text once, without using a disk."""
    reader, writer = os.pipe()
    os.write(writer, content)
    os.close(writer)
    return reader


def load() -> str:
    """Load OpenSSL with SETTINGS in place of the system's. Return `problem()`.

    OpenSSL reads its settings once, so call this before anything imports hashlib. The
    environment is as before afterwards, because tasks inherit it.
    """
    users = os.environ.get(VARIABLE)
    settings = pipe_with(SETTINGS)
    os.environ[VARIABLE] = f"/proc/self/fd/{settings}"
    try:
        why_not = problem()
        if not why_not:
            import ssl

            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # Version 1.1.1 reads them now.
        return why_not
    finally:
        os.close(settings)
        if users is None:
            del os.environ[VARIABLE]
        else:
            os.environ[VARIABLE] = users
