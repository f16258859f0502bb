"""Issues certificates like k3s: one CA for servers and one for clients, with P-256 keys in PEM files.

k3s names its CAs like k3s-server-ca@<unix time>. Importing this module takes half as long as starting a node, so import
it only where a certificate is issued.

Source: docs.k3s.io, cli/certificate; k3s-io/k3s pkg/daemons/control/deps/deps.go (createClientCertKey).
"""

from __future__ import annotations

import datetime
import time
import warnings
from collections.abc import Sequence
from ipaddress import ip_address

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ec import (
    SECP256R1,
    EllipticCurvePrivateKey,
    generate_private_key,
)
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kairos_testing.k3s.pair import Pair

AUTHORITY_DAYS = 3650
"""The lifetime of a CA, which k3s never renews."""

LEAF_DAYS = 365
"""The lifetime of every other certificate."""

RENEWAL_DAYS = 120
"""A starting k3s server replaces the certificates that expire within this many days. Before v1.33.1, it was 90."""

_DAY = 86400


def new_authority(kind: str) -> Pair:
    """Create a self-signed CA. `kind` is server, client or etcd."""
    key = generate_private_key(SECP256R1())
    stamp = int(time.time())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"k3s-{kind}-ca@{stamp}")])
    builder = _builder(name, name, key, AUTHORITY_DAYS).add_extension(x509.BasicConstraints(True, None), critical=True)
    usage = x509.KeyUsage(True, False, True, False, False, True, False, False, False)
    return _signed(builder.add_extension(usage, critical=True), key, key)


def issue(authority: Pair, name: str, organization: str, sans: Sequence[str] = ()) -> Pair:
    """Issue a certificate: for a server when it has subject alternative names, for a client otherwise."""
    issuer = x509.load_pem_x509_certificate(authority.certificate.encode())
    signer = load_pem_private_key(authority.key.encode(), None)
    assert isinstance(signer, EllipticCurvePrivateKey)
    key = generate_private_key(SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization), _common_name(name)])
    purpose = ExtendedKeyUsageOID.SERVER_AUTH if sans else ExtendedKeyUsageOID.CLIENT_AUTH
    builder = _builder(subject, issuer.subject, key, LEAF_DAYS)
    builder = builder.add_extension(x509.ExtendedKeyUsage([purpose]), critical=False)
    issued_by = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    builder = builder.add_extension(issued_by, critical=False)
    if sans:
        names = x509.SubjectAlternativeName([_general_name(san) for san in dict.fromkeys(sans)])
        builder = builder.add_extension(names, critical=False)
    return _signed(builder, key, signer)


def is_current(leaf: Pair, authority: Pair, sans: Sequence[str] = ()) -> bool:
    """Return True if a starting k3s keeps a certificate: it is from this CA, has these names, and is not due."""
    certificate = x509.load_pem_x509_certificate(leaf.certificate.encode())
    try:
        certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(authority.certificate.encode()))
    except ValueError, InvalidSignature:
        return False
    if sans:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        if any(_general_name(san) not in names for san in sans):
            return False
    return certificate.not_valid_after_utc.timestamp() - time.time() > RENEWAL_DAYS * _DAY


def _common_name(name: str) -> x509.NameAttribute[str]:
    """Return an X.509 common name without the X.520 length limit, which Go ignores and node names can exceed."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        return x509.NameAttribute(NameOID.COMMON_NAME, name, _validate=False)


def _general_name(san: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(san))
    except ValueError:
        return x509.DNSName(san)


def _builder(subject: x509.Name, issuer: x509.Name, key: EllipticCurvePrivateKey, days: int) -> x509.CertificateBuilder:
    # Backdate the certificate, so that a machine with a slow clock can join, as with a long-running cluster.
    start = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
    end = datetime.datetime.fromtimestamp(time.time() + days * _DAY, datetime.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(end)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _signed(builder: x509.CertificateBuilder, key: EllipticCurvePrivateKey, signer: EllipticCurvePrivateKey) -> Pair:
    certificate = builder.sign(signer, SHA256())
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return Pair(certificate.public_bytes(Encoding.PEM).decode(), private.decode())
