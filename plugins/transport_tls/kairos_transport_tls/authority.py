"""Builds TLS certificates from a network key: the CA certificate, identical on all nodes, and each node's own.

Every member derives the authority's private key from the token and signs its own leaf, so no server is needed. The
leaf's key is the node's identity: TLS proves possession of it, and it determines the peer ID. Anyone with the token can
sign a leaf, but can use it only with a private key they hold.

Only the keys and the signature of a certificate vary. So it is encoded here by hand (RFC 5280, RFC 8410), and a peer's
leaf is never parsed, only compared with the expected bytes for its key.
"""

from __future__ import annotations

import hashlib
import ssl
from base64 import b64encode

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from kairos_core import Drop, Identity, NetworkKey, PeerId, ProtocolError
from kairos_transport_tls import der

_ED25519 = der.sequence(der.identifier("2b6570"))
_COMMON_NAME = der.identifier("550403")

# The object identifiers of certificate extensions (RFC 5280, section 4.2.1).
_KEY_ID = der.identifier("551d0e")
_USAGE = der.identifier("551d0f")
_CONSTRAINTS = der.identifier("551d13")
_ISSUER_KEY_ID = der.identifier("551d23")

# A machine with a dead clock battery boots in 1970. X.509 dates start in 1950, and 9999 means "no expiry" (RFC 5280,
# 4.1.2.5). Certificates expire with the token's epochs, not with these dates.
_VALIDITY = der.sequence(der.utc_time("500101000000Z"), der.general_time("99991231235959Z"))

_MAY_SIGN_LEAVES = der.sequence(der.TRUE, der.integer(0))  # a CA that may sign only leaf certificates
_SIGNS_CERTIFICATES = der.bit_string(b"\x04", unused=2)
_SIGNS = der.bit_string(b"\x80", unused=7)

SIGNATURE = 64


def _name(text: str) -> bytes:
    return der.sequence(der.set_of_one(der.sequence(_COMMON_NAME, der.text(text))))


_AUTHORITY = _name("kairos network")
_NODE = _name("kairos node")


def _public_key(raw: bytes) -> bytes:
    return der.sequence(_ED25519, der.bit_string(raw))


def _key_id(public_key: bytes) -> bytes:
    """Return a public key's X.509 key identifier (RFC 5280, 4.2.1.2). Security does not depend on this SHA-1 hash."""
    return hashlib.sha1(public_key, usedforsecurity=False).digest()


def _extensions(constraints: bytes, usage: bytes, key_id: bytes, issuer_key_id: bytes) -> bytes:
    return der.sequence(
        der.sequence(_CONSTRAINTS, der.TRUE, der.octet_string(constraints)),
        der.sequence(_USAGE, der.TRUE, der.octet_string(usage)),
        der.sequence(_KEY_ID, der.octet_string(der.octet_string(key_id))),
        der.sequence(_ISSUER_KEY_ID, der.octet_string(der.sequence(der.implicit(0, issuer_key_id)))),
    )


def _body(serial: int, subject: bytes, public_key: bytes, extensions: bytes) -> bytes:
    """Return the signed part of an X.509 v3 certificate (TBSCertificate; RFC 5280, 4.1)."""
    return der.sequence(
        der.explicit(0, der.integer(2)), der.integer(serial), _ED25519, _AUTHORITY, _VALIDITY,
        subject, _public_key(public_key), der.explicit(3, extensions),
    )  # fmt: skip


def _leaf_body(public_key: bytes, issuer_key_id: bytes) -> bytes:
    # The serial number must be positive, at most 20 octets, and differ from the CA's (RFC 5280, 4.1.2.2).
    serial = int.from_bytes(hashlib.sha256(public_key).digest()[:16]) | 1 << 128
    extensions = _extensions(der.sequence(), _SIGNS, _key_id(public_key), issuer_key_id)
    return _body(serial, _NODE, public_key, extensions)


def _certificate(body: bytes, signature: bytes) -> bytes:
    return der.sequence(body, _ED25519, der.bit_string(signature))


class Authority:
    """The certificate authority derived from a network key. `der` is its certificate, identical on every node."""

    def __init__(self, key: NetworkKey) -> None:
        self._private_key = Ed25519PrivateKey.from_private_bytes(key.derive("network ca"))
        public_key = self._private_key.public_key().public_bytes_raw()
        self._key_id = _key_id(public_key)
        extensions = _extensions(_MAY_SIGN_LEAVES, _SIGNS_CERTIFICATES, self._key_id, self._key_id)
        self.der = self._sign(_body(1, _AUTHORITY, public_key, extensions))

    def leaf(self, peer: PeerId) -> bytes:
        """Return a signed leaf certificate (DER) that contains the node's public identity key."""
        return self._sign(_leaf_body(peer.public_key, self._key_id))

    def _sign(self, body: bytes) -> bytes:
        return _certificate(body, self._private_key.sign(body))


def leaf_pem(authority: Authority, identity: Identity) -> bytes:
    """Return a node's private key and leaf certificate as PEM. The result is secret: never write it to disk."""
    seed = der.octet_string(identity.private_key.private_bytes_raw())
    private = der.sequence(der.integer(0), _ED25519, der.octet_string(seed))  # RFC 8410, section 7
    certificate = ssl.DER_cert_to_PEM_cert(authority.leaf(identity.peer_id)).encode()
    # The key fits one line: 48 bytes encode to 64 characters, the line limit of RFC 7468.
    return b"-----BEGIN PRIVATE KEY-----\n%b\n-----END PRIVATE KEY-----\n%b" % (b64encode(private), certificate)


_SAMPLE = _certificate(_leaf_body(b"P" * 32, b"I" * 20), bytes(SIGNATURE))
_KEY_AT = _SAMPLE.index(b"P" * 32)
_ISSUER_AT = _SAMPLE.index(b"I" * 20)


def peer_of(leaf: bytes | None) -> PeerId:
    """Return the peer ID in a leaf certificate. Raises ProtocolError if it is not a Kairos node certificate.

    The signature is not checked here: TLS has verified the chain before.
    """
    leaf = leaf or b""
    public_key = leaf[_KEY_AT : _KEY_AT + 32]
    issuer_key_id = leaf[_ISSUER_AT : _ISSUER_AT + 20]
    if leaf != _certificate(_leaf_body(public_key, issuer_key_id), leaf[-SIGNATURE:]):
        raise ProtocolError(Drop.STRANGER, "the peer's certificate is not a Kairos node certificate")
    return PeerId(public_key)
