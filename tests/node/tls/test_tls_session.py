"""The TLS after a genuine proof, with somebody on the path or a faulty peer."""

import ssl

import pytest

from node import wire
from node.tls import certificate, tls_session
from node.tls.cookie_keys import key_of
from node.wire import Closed, LinkEnd
from tests.support.fakes.link_pairs import (
    PROOF_MESSAGES,
    SECRET,
    Pair,
    client,
    server,
    weakened,
)

FLIGHTS = range(PROOF_MESSAGES, PROOF_MESSAGES + 3)


def before_flight(number):
    """Return the receiver of a flight, and the flight."""
    ends = Pair(client(), server(), count=number).ends
    return ends[1 - number % 2], ends[number % 2].out


def is_refused(receiver, data):
    """Return whether bytes end the link; in no case may they reach OpenSSL."""
    receiver.feed(b"")
    received, receiver.session._input = [], ssl.MemoryBIO()
    try:
        received += receiver.feed(data)
    except Closed:
        return True
    finally:
        assert not (receiver.session._input.pending or received or receiver.out)
    return False


def test_both_ends_use_tls_1_3_and_present_the_certificate_of_their_cookie():
    pem = certificate.certificate_pem(key_of(SECRET).private_key).decode()
    for end in Pair(client(), server()).ends:
        assert end.session.tls.version() == "TLSv1.3"
        assert end.session.tls.getpeercert(True) == ssl.PEM_cert_to_DER_cert(pem)


@pytest.mark.medium
@pytest.mark.parametrize("number", FLIGHTS)
def test_an_altered_flight_never_reaches_openssl(number):
    size = len(before_flight(number)[1])
    for at in {*range(8), *range(8, size, 37), *range(size - 18, size)}:
        receiver, flight = before_flight(number)
        altered = flight[:at] + bytes([flight[at] ^ 1 << at % 8]) + flight[at + 1 :]
        # With a greater length, the receiver first waits for more.
        assert is_refused(receiver, altered + bytes(tls_session.FLIGHT_BYTES_MAX))


@pytest.mark.parametrize("number", FLIGHTS)
def test_a_replayed_reflected_unsealed_or_cut_flight_never_reaches_openssl(number):
    recorded = Pair(client(), server()).messages[number]
    assert is_refused(before_flight(number)[0], recorded)
    receiver, flight = before_flight(number)
    assert is_refused(receiver, flight[2:-16] + bytes(tls_session.FLIGHT_BYTES_MAX))
    receiver, flight = before_flight(number)
    assert not is_refused(receiver, flight[:-1]) and not receiver.is_up
    pair = Pair(client(), server(), count=number)
    sender = pair.ends[number % 2]
    flight, sender.out = sender.out, b""
    assert is_refused(sender, flight)


def test_frames_without_tls_are_refused_before_and_after_the_handshake():
    frame = wire.HEAD.pack(2, wire.KINDS.index("GOT")) + b"{}"
    for number in FLIGHTS:
        assert is_refused(before_flight(number)[0], frame * 9)
    for end in Pair(client(), server()).ends:
        assert is_refused(end, frame)


def test_only_whole_encrypted_records_reach_openssl():
    alert, hello, change = b"\x15\3\3\0\2\1\0", b"\x16\3\3\0\1\0", b"\x14\3\3\0\1\1"
    for record in (alert, hello, change, b"\x17\3\1\0\1\0", b"\x17\3\3\xff\xff"):
        assert is_refused(Pair(client(), server()).ends[1], record)
    alice, bob = Pair(client(), server()).ends
    assert not is_refused(bob, alice.seal("GOT", b"{}")[:-1])


@pytest.mark.medium
def test_each_altered_byte_of_a_record_ends_the_link_and_so_does_a_reflected_one():
    for at in range(len(Pair(client(), server()).ends[0].seal("GOT", b"{}"))):
        alice, bob = Pair(client(), server()).ends
        record = bytearray(alice.seal("GOT", b"{}"))
        record[at] ^= 1 << at % 8
        with pytest.raises(Closed):
            bob.feed(bytes(record + bytes(tls_session.RECORD_BYTES_MAX)))
    for end in Pair(client(), server()).ends:
        with pytest.raises(Closed):
            end.feed(end.seal("GOT", b"{}"))
    for size in (0, 1, 16, 17):  # too short for any content
        record = tls_session.RECORD_HEAD.pack(tls_session.ENCRYPTED, size) + bytes(size)
        with pytest.raises(Closed):
            Pair(client(), server()).ends[1].feed(record)


@pytest.mark.parametrize("is_client", [True, False])
@pytest.mark.parametrize("how", ["TLS 1.2", "another certificate", "no certificate"])
def test_a_peer_with_the_cookie_cannot_weaken_tls(monkeypatch, how, is_client):
    weakened(monkeypatch, how, is_client)
    pair = Pair(client(), server())
    honest = int(is_client)
    assert pair.closed[honest] is LinkEnd.NO_TLS and not pair.ends[honest].is_up


@pytest.mark.parametrize("date", [b"800101000000Z", b"490101000000Z"])
def test_the_certificate_is_valid_whatever_a_clock_says(monkeypatch, date):
    def value(tag, content, real=certificate._value):
        if tag in (certificate.UTC_TIME, certificate.GENERALIZED_TIME):
            return real(certificate.UTC_TIME, date)
        return real(tag, content)

    monkeypatch.setattr(certificate, "_value", value)
    monkeypatch.setattr(tls_session, "context_of", tls_session.context_of.__wrapped__)
    ends = Pair(client(), server()).ends
    assert all(end.is_up for end in ends)
    assert date in ends[0].session.tls.getpeercert(True)
