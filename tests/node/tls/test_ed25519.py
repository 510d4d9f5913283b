"""The certificate's arithmetic, against the test vectors in section 7.1 of RFC 8032."""

import os
import shutil
import subprocess
from hashlib import sha512

import pytest

from node.tls.certificate import certificate_pem, private_key_pem
from node.tls.ed25519 import signer_of

# The private key, the public key, the message and the signature.
VECTORS = {
    "TEST 1": (
        "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60",
        "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a",
        "",
        "e5564300c360ac729086e2cc806e828a84877f1eb8e5d974d873e06522490155"
        "5fb8821590a33bacc61e39701cf9b46bd25bf5f0595bbe24655141438e7a100b",
    ),
    "TEST 2": (
        "4ccd089b28ff96da9db6c346ec114e0f5b8a319f35aba624da8cf6ed4fb8a6fb",
        "3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c",
        "72",
        "92a009a9f0d4cab8720e820b5f642540a2b27b5416503f8fb3762223ebdb69da"
        "085ac1e43e15996e458f3613d0f11d8c387b2eaeb4302aeeb00d291612bb0c00",
    ),
    "TEST 3": (
        "c5aa8df43f9f837bedb7442f31dcb7b166d38535076f094b85ce3a2e0b4458f7",
        "fc51cd8e6218a1a38da47ed00230f0580816ed13ba3303ac5deb911548908025",
        "af82",
        "6291d657deec24024827e69c3abe01a30ce548a284743a445e3680d7db5ac3ac"
        "18ff9b538d16f290ae67f760984dc6594a7c15e9716ed28dc027beceea1ec40a",
    ),
    "TEST SHA(abc)": (
        "833fe62409237b9d62ec77587520911e9a759cec1d19755b7da901b96dca3d42",
        "ec172b93ad5e563bf4932c70e1245034c35467ef2efd4d64ebf819683467e2bf",
        sha512(b"abc").hexdigest(),
        "dc2a4459e7369633a52b1bf277839a00201009a3efbf3ecb69bea2186c26b589"
        "09351fc9ac90b3ecfdfbc7c66431e0303dca179c138ac17ad9bef1177331a704",
    ),
}


@pytest.mark.parametrize("name", list(VECTORS))
def test_keys_and_signatures_are_those_of_the_standard(name):
    private, public, message, signature = map(bytes.fromhex, VECTORS[name])
    signer = signer_of(private)
    assert (signer.public_key, signer.sign(message)) == (public, signature)


@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl")
def test_openssl_verifies_the_certificate_and_derives_the_same_public_key(tmp_path):
    def openssl(words):
        return subprocess.check_output(["openssl", *words.split()], cwd=str(tmp_path))

    for private in (bytes(32), b"\xff" * 32, os.urandom(32)):
        (tmp_path / "own").write_bytes(certificate_pem(private))
        (tmp_path / "key").write_bytes(private_key_pem(private))
        assert openssl("verify -check_ss_sig -CAfile own own") == b"own: OK\n"
        assert openssl("x509 -in own -pubkey -noout") == openssl("pkey -in key -pubout")
