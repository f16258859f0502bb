"""A company's own certificate authority, as a private registry or a proxy that inspects TLS has one."""

from __future__ import annotations

import datetime
from dataclasses import dataclass, field

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

_DAY = datetime.timedelta(days=1)


@dataclass(frozen=True, slots=True)
class PrivateCa:
    """A CA that Go and curl accept. Python rejects it by default: it lacks extensions that RFC 5280 demands."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey = field(repr=False)

    @classmethod
    def create(cls, name: str, issuer: PrivateCa | None = None) -> PrivateCa:
        """Return a root CA, or an intermediate one below `issuer`."""
        key = ec.generate_private_key(ec.SECP256R1())
        return cls(_sign(name, key, x509.BasicConstraints(ca=True, path_length=None), issuer), key)

    @property
    def pem(self) -> str:
        return self.certificate.public_bytes(Encoding.PEM).decode()

    def issue(self, host: str) -> str:
        """Return a server's certificate, followed by its key, as PEM."""
        key = ec.generate_private_key(ec.SECP256R1())
        certificate = _sign(host, key, x509.SubjectAlternativeName([x509.DNSName(host)]), self)
        secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        return (certificate.public_bytes(Encoding.PEM) + secret).decode()


def _sign(
    name: str, key: ec.EllipticCurvePrivateKey, extension: x509.ExtensionType, issuer: PrivateCa | None
) -> x509.Certificate:
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    now = datetime.datetime.now(datetime.UTC)
    signer = issuer.certificate.subject if issuer else subject
    serial = x509.random_serial_number()
    builder = x509.CertificateBuilder(signer, subject, key.public_key(), serial, now - _DAY, now + _DAY)
    return builder.add_extension(extension, critical=False).sign(issuer.key if issuer else key, SHA256())
