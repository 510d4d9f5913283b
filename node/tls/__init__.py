"""What encrypts a link. OpenSSL does all of it; Leoronic has no cipher of its own.

    openssl.py       whether this Python can, and the choice of cipher
    cookie_keys.py   the secrets and the public name that follow from a cookie
    ed25519.py       the arithmetic that signs a certificate
    certificate.py   the certificate that every holder of a cookie derives
    tls_session.py   one end of a link's TLS

node/wire.py has both ends prove the cookie, and then starts a session.
"""
