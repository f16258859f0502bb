"""Matching a private key with its certificate."""

from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from kairos_apps.authority import Authority, is_key_of, new_key, parse

from kairos_core import Identity

ROOT = Authority.root(Identity(b"o" * 32))


@pytest.mark.parametrize("form", [PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL])
@pytest.mark.parametrize("generate", [new_key, lambda: rsa.generate_private_key(65537, 2048)], ids=["ec", "rsa"])
def test_a_key_is_recognized_in_the_usual_forms(generate, form):
    key = generate()
    name = x509.Name([])
    now = datetime.now(UTC)
    certificate = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now).sign(ROOT.key, SHA256())
    text = key.private_bytes(Encoding.PEM, form, NoEncryption()).decode()
    parameters = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"
    assert all(is_key_of(certificate, each) for each in (text, parameters + text, text.replace("\n", "\r\n")))
    assert not is_key_of(parse(ROOT.certificate), text)
