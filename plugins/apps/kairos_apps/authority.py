"""Creates the root CA, a cluster's intermediate CA, and the certificates of applications. No I/O.

Both CAs can sign only names below .kairos (RFC 5280, 4.2.1.10), because some clients ignore the constraints of a root.
All keys are P-256, since browsers do not accept Ed25519. Certificates are passed around in PEM format.
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Collection
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_network

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID

from kairos_core import Identity

PrivateKey = ec.EllipticCurvePrivateKey

LEAF_LIFETIME = timedelta(days=90)

INTERMEDIATE_LIFETIME = timedelta(days=5 * 365)

INTERMEDIATE_RENEWAL = timedelta(days=365)
"""How long before its end the certificate of a cluster's CA is replaced."""

CLOCK_SKEW = timedelta(days=1)
"""How far a client's clock may be behind."""

ONLY_KAIROS = x509.NameConstraints(
    [x509.DNSName("kairos")], [x509.IPAddress(ip_network(each)) for each in ("0.0.0.0/0", "::/0")]
)

MAX_KEY = 16_000
"""Characters of a Secret's private key that are read. One for RSA with 8,192 bits has 6,400."""

_KEY_BLOCK = re.compile(r"-----BEGIN (RSA |EC |)PRIVATE KEY-----([^-]+)-----END \1PRIVATE KEY-----")
_KEY_ALGORITHMS = tuple(map(bytes.fromhex, ("06092a864886f70d010101", "06072a8648ce3d0201", "06032b6570")))
"""The identifiers of RSA, elliptic curves and Ed25519 at the start of a key in PKCS #8."""

_ROOT_VALIDITY = datetime(2025, 1, 1, tzinfo=UTC), datetime(2075, 1, 1, tzinfo=UTC)
_CLUSTER = "Kairos cluster"
_PEM = serialization.Encoding.PEM


@dataclass(frozen=True, slots=True)
class Authority:
    """A CA's certificate and private key."""

    certificate: str
    key: PrivateKey

    @classmethod
    def root(cls, operator: Identity, network: str = "") -> Authority:
        """Derive a cluster's root from the operator key. It is the same each time, so the recovery phrase recovers it.

        Without `network`, this is the root that Kairos 0.8.0 gives all clusters of the key.
        """
        secret = operator.secret("https root", network.encode())
        key = ec.derive_private_key(1 + int.from_bytes(secret[:31]), ec.SECP256R1())
        # Trust stores tell roots apart by their names and serial numbers.
        label = operator.peer_id.short
        identifier = operator.peer_id.public_key
        if network:
            identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest
            label = identifier[:4].hex()
        name = _name(f"Kairos root {label}")
        serial = 1 + int.from_bytes(identifier[:16])
        draft = x509.CertificateBuilder(name, name, key.public_key(), serial, *_ROOT_VALIDITY)
        return cls(_sign(_as_authority(draft, key.public_key(), depth=1), key), key)

    def issue_intermediate(self, public_key: str, now: datetime) -> str:
        """Certify the key of a cluster. Raises ValueError if it is not an elliptic curve key."""
        key = serialization.load_pem_public_key(public_key.encode())
        if not isinstance(key, ec.EllipticCurvePublicKey):
            raise ValueError("not an elliptic curve key")
        name = f"{_CLUSTER} {x509.SubjectKeyIdentifier.from_public_key(key).digest[:4].hex()}"
        return _sign(_as_authority(self._draft(name, key, now, INTERMEDIATE_LIFETIME), key, depth=0), self.key)

    def issue(self, hosts: Collection[str], now: datetime) -> tuple[str, str]:
        """Return a new chain of certificates for these hosts, and its private key."""
        key = new_key()
        draft = self._draft("Kairos application", key.public_key(), now, LEAF_LIFETIME)
        draft = draft.add_extension(x509.SubjectAlternativeName(map(x509.DNSName, sorted(hosts))), critical=False)
        draft = draft.add_extension(_key_usage(is_authority=False), critical=True)
        return _sign(draft, self.key) + self.certificate, format_key(key)

    def _draft(
        self, name: str, key: ec.EllipticCurvePublicKey, now: datetime, lifetime: timedelta
    ) -> x509.CertificateBuilder:
        issuer = parse(self.certificate).subject
        serial = x509.random_serial_number()
        return x509.CertificateBuilder(issuer, _name(name), key, serial, now - CLOCK_SKEW, now + lifetime)


def parse(certificate: str) -> x509.Certificate:
    """Parse the first certificate of a chain. Raises ValueError."""
    return x509.load_pem_x509_certificate(certificate.encode())


def names_of(certificate: x509.Certificate) -> frozenset[str]:
    """Return the host names of a certificate. Browsers ignore its common name. Raises ValueError."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType:
        return frozenset()
    return frozenset(name.lower() for name in names.get_values_for_type(x509.DNSName))


def common_name_of(certificate: x509.Certificate) -> str:
    """Return the common name of a certificate, or "". Raises ValueError."""
    found = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    return str(found[0].value).lower()[:253] if found else ""


def is_key_of(certificate: x509.Certificate, text: str) -> bool:
    """Return True if a text has the private key of a certificate, in a form that ingress controllers read."""
    if (block := _KEY_BLOCK.search(text[:MAX_KEY])) is None:
        return False
    try:
        # To load a large key of another algorithm, or to validate one for RSA, can take seconds.
        if not block[1] and not any(each in b64decode(block[2])[:24] for each in _KEY_ALGORITHMS):
            return False
        key = serialization.load_pem_private_key(block[0].encode(), None, unsafe_skip_rsa_key_validation=True)
        return key.public_key() == certificate.public_key()
    except ValueError, TypeError, UnsupportedAlgorithm:
        return False


def is_from_a_cluster(certificate: x509.Certificate) -> bool:
    """Return True if a certificate names the CA of a Kairos cluster as its issuer. This verifies nothing."""
    return certificate.issuer.rfc4514_string().startswith(f"CN={_CLUSTER} ")


def is_valid(certificate: str, now: datetime, margin: timedelta = timedelta()) -> bool:
    """Return True if a certificate is valid now, and still will be after `margin`."""
    parsed = parse(certificate)
    return parsed.not_valid_before_utc <= now < parsed.not_valid_after_utc - margin


def public_key_of(holder: PrivateKey | x509.Certificate) -> str:
    """Return the public key in PEM format."""
    return holder.public_key().public_bytes(_PEM, serialization.PublicFormat.SubjectPublicKeyInfo).decode()


def new_key() -> PrivateKey:
    """Generate a private key."""
    return ec.generate_private_key(ec.SECP256R1())


def format_key(key: PrivateKey) -> str:
    """Return a private key in PEM format, unencrypted."""
    return key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode()


def parse_key(text: str) -> PrivateKey:
    """Read the result of `format_key`. Raises ValueError or TypeError."""
    key = serialization.load_pem_private_key(text.encode(), None)
    if not isinstance(key, PrivateKey):
        raise ValueError("not an elliptic curve key")
    return key


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, text)])


def _key_usage(*, is_authority: bool) -> x509.KeyUsage:
    unused = ("content_commitment", "key_encipherment", "data_encipherment", "key_agreement", "crl_sign")
    flags = dict.fromkeys((*unused, "encipher_only", "decipher_only"), False)
    return x509.KeyUsage(digital_signature=not is_authority, key_cert_sign=is_authority, **flags)


def _as_authority(
    draft: x509.CertificateBuilder, key: ec.EllipticCurvePublicKey, depth: int
) -> x509.CertificateBuilder:
    for extension in (x509.BasicConstraints(ca=True, path_length=depth), _key_usage(is_authority=True), ONLY_KAIROS):
        draft = draft.add_extension(extension, critical=True)
    return draft.add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)


def _sign(draft: x509.CertificateBuilder, key: PrivateKey) -> str:
    draft = draft.add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
    draft = draft.add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), critical=False)
    return draft.sign(key, hashes.SHA256(), ecdsa_deterministic=True).public_bytes(_PEM).decode()
