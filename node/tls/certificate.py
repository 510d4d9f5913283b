"""The self-signed certificate of a private key, and that key, as OpenSSL reads them.

Nothing in it is random or depends on the time. So every holder of a cookie writes the
same certificate, and no node has to receive one. The layouts are those of RFC 5280 and
RFC 8410, in the encoding DER.
"""

from __future__ import annotations

from binascii import b2a_base64

from node.tls.ed25519 import signer_of

INTEGER, BIT_STRING, OCTET_STRING, OBJECT_ID, UTF8_STRING = 0x02, 0x03, 0x04, 0x06, 0x0C
UTC_TIME, GENERALIZED_TIME, SEQUENCE, SET = 0x17, 0x18, 0x30, 0x31
ID_ED25519 = bytes([43, 101, 112])  # 1.3.101.112
ID_COMMON_NAME = bytes([85, 4, 3])  # 2.5.4.3
PEM_LINE_BYTES = 48  # before they are encoded


def _value(tag: int, content: bytes) -> bytes:
    """Encode a value. Ours are all shorter than 256 bytes."""
    long_form = b"\x81" if len(content) >= 0x80 else b""
    return bytes([tag]) + long_form + bytes([len(content)]) + content


def _sequence(*values: bytes) -> bytes:
    return _value(SEQUENCE, b"".join(values))


def _bits(content: bytes) -> bytes:
    return _value(BIT_STRING, b"\0" + content)  # No bit of the last byte is unused.


def _pem(label: bytes, der: bytes) -> bytes:
    starts = range(0, len(der), PEM_LINE_BYTES)
    lines = b"".join(b2a_base64(der[at : at + PEM_LINE_BYTES]) for at in starts)
    return b"-----BEGIN %s-----\n%s-----END %s-----\n" % (label, lines, label)


_ALGORITHM = _sequence(_value(OBJECT_ID, ID_ED25519))


def certificate_pem(private_key: bytes) -> bytes:
    """Return the certificate of a private key."""
    signer = signer_of(private_key)
    name = _sequence(_value(OBJECT_ID, ID_COMMON_NAME), _value(UTF8_STRING, b"node"))
    name = _sequence(_value(SET, name))
    since = _value(UTC_TIME, b"700101000000Z")
    until = _value(GENERALIZED_TIME, b"99991231235959Z")  # RFC 5280's "never"
    signed = _sequence(
        _value(INTEGER, b"\1"),  # the serial number
        _ALGORITHM,
        name,  # of the issuer
        _sequence(since, until),
        name,  # of the subject
        _sequence(_ALGORITHM, _bits(signer.public_key)),
    )
    whole = _sequence(signed, _ALGORITHM, _bits(signer.sign(signed)))
    return _pem(b"CERTIFICATE", whole)


def private_key_pem(private_key: bytes) -> bytes:
    """Return a private key in the form of a file."""
    version = _value(INTEGER, b"\0")
    key = _value(OCTET_STRING, _value(OCTET_STRING, private_key))
    return _pem(b"PRIVATE KEY", _sequence(version, _ALGORITHM, key))
