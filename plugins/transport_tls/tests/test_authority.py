import ssl
from datetime import UTC, datetime
from hashlib import sha256

import pytest
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID
from hypothesis import given
from hypothesis import strategies as st
from kairos_transport_tls import der
from kairos_transport_tls.authority import Authority, leaf_pem, peer_of

from kairos_core import Identity, NetworkKey, ProtocolError
from kairos_testing.transports import RecordingHost, token_for_test


@pytest.fixture
def host():
    return RecordingHost("one")


def test_every_node_derives_the_same_certificate_authority_from_a_key(host):
    other = RecordingHost("two")
    for mine, theirs in zip(host.network_keys(), other.network_keys(), strict=True):
        assert Authority(mine).der == Authority(theirs).der


def test_each_network_key_and_token_has_its_own_certificate_authority(host):
    other_network = RecordingHost("one", token_for_test("theirs"))
    keys = (*host.network_keys(), *other_network.network_keys())
    assert len({Authority(key).der for key in keys}) == 8


def read(certificate):
    """Parse a certificate with an independent library."""
    return x509.load_der_x509_certificate(certificate)


def test_a_node_certificate_verifies_only_against_the_ca_that_signed_it(host):
    current, other, *_ = (Authority(key) for key in host.network_keys())
    leaf = current.leaf(host.identity.peer_id)
    read(leaf).verify_directly_issued_by(read(current.der))
    with pytest.raises(InvalidSignature):
        read(leaf).verify_directly_issued_by(read(other.der))
    assert peer_of(leaf) == host.identity.peer_id
    assert read(leaf).public_key() == host.identity.private_key.public_key()


def test_certificates_are_valid_in_1970_and_never_expire(host):
    authority = Authority(host.network_keys()[0])
    for certificate in (read(authority.der), read(authority.leaf(host.identity.peer_id))):
        assert certificate.not_valid_before_utc < datetime(1970, 1, 1, tzinfo=UTC)
        assert certificate.not_valid_after_utc.year == 9999


def test_only_the_authority_certificate_is_marked_as_a_ca(host):
    authority = Authority(host.network_keys()[0])
    constraints = read(authority.der).extensions.get_extension_for_class(x509.BasicConstraints)
    assert constraints.value == x509.BasicConstraints(ca=True, path_length=0)
    leaf = read(authority.leaf(host.identity.peer_id))
    assert not leaf.extensions.get_extension_for_class(x509.BasicConstraints).value.ca


def built(key, public_key, subject, serial, *, is_authority):
    """Build a certificate with the `cryptography` library, with the same fields as ours."""
    usage = dict.fromkeys(
        ("content_commitment", "key_encipherment", "data_encipherment", "key_agreement", "crl_sign"), False
    ) | {"encipher_only": False, "decipher_only": False}
    begin, end = datetime(1950, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
    builder = x509.CertificateBuilder(named("kairos network"), named(subject), public_key, serial, begin, end)
    for extension, critical in (
        (x509.BasicConstraints(ca=is_authority, path_length=0 if is_authority else None), True),
        (x509.KeyUsage(digital_signature=not is_authority, key_cert_sign=is_authority, **usage), True),
        (x509.SubjectKeyIdentifier.from_public_key(public_key), False),
        (x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), False),
    ):
        builder = builder.add_extension(extension, critical=critical)
    return builder.sign(key, None).public_bytes(Encoding.DER)


def named(text):
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


@given(st.binary(min_size=32, max_size=32), st.binary(min_size=32, max_size=32))
def test_certificates_are_identical_to_those_of_the_cryptography_library(secret, seed):
    network_key, identity = NetworkKey("e1", secret, b""), Identity(seed)
    authority = Authority(network_key)
    key = Ed25519PrivateKey.from_private_bytes(network_key.derive("network ca"))
    assert authority.der == built(key, key.public_key(), "kairos network", 1, is_authority=True)
    serial = int.from_bytes(sha256(identity.peer_id.public_key).digest()[:16]) | 1 << 128
    leaf = built(key, identity.private_key.public_key(), "kairos node", serial, is_authority=False)
    assert authority.leaf(identity.peer_id) == leaf


def test_the_private_key_pem_is_identical_to_that_of_the_cryptography_library(host):
    pem = leaf_pem(Authority(host.network_keys()[0]), host.identity)
    private = host.identity.private_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    assert pem.startswith(private)
    assert read(ssl.PEM_cert_to_DER_cert(pem.removeprefix(private).decode())).serial_number >> 128 == 1


@pytest.mark.parametrize(
    ("number", "encoded"),
    [(0, "020100"), (127, "02017f"), (128, "02020080"), (256, "02020100"), (1 << 15, "0203008000")],
)
def test_a_der_integer_gets_a_leading_zero_if_its_highest_bit_is_set(number, encoded):
    assert der.integer(number).hex() == encoded


@pytest.mark.parametrize(("size", "head"), [(0, "0400"), (127, "047f"), (128, "048180"), (256, "04820100")])
def test_a_der_length_is_encoded_in_its_shortest_form(size, head):
    assert der.octet_string(bytes(size)).hex() == head + "00" * size


def test_a_certificate_with_a_different_subject_serial_or_ca_flag_is_rejected(host):
    """Any node with the token can sign certificates, so only the public key may differ between them."""
    key, other = (Ed25519PrivateKey.from_private_bytes(bytes([n]) * 32) for n in (1, 2))
    for subject, serial, is_authority in (("kairos node", 7, False), ("a name", 1, False), ("kairos node", 7, True)):
        with pytest.raises(ProtocolError, match="not a Kairos node certificate"):
            peer_of(built(key, other.public_key(), subject, serial, is_authority=is_authority))


def test_a_certificate_with_a_non_ed25519_key_is_rejected():
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name([])
    begin, end = datetime(2020, 1, 1, tzinfo=UTC), datetime(2040, 1, 1, tzinfo=UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 7, begin, end)
    with pytest.raises(ProtocolError, match="not a Kairos node certificate"):
        peer_of(builder.sign(key, SHA256()).public_bytes(Encoding.DER))


@given(st.one_of(st.none(), st.binary(max_size=400)))
def test_arbitrary_bytes_are_rejected_as_a_certificate(data):
    with pytest.raises(ProtocolError, match="not a Kairos node certificate"):
        peer_of(data)


SIGNATURE_AT = 340 - 64


@given(st.integers(0, 339), st.integers(1, 255))
def test_a_corrupted_certificate_is_never_parsed_as_a_different_peer_id(position, change):
    """`peer_of` does not verify the signature or the issuer's key, because TLS does that."""
    host = RecordingHost("one")
    whole = Authority(host.network_keys()[0]).leaf(host.identity.peer_id)
    leaf = bytearray(whole)
    leaf[position] ^= change
    issuer_at = SIGNATURE_AT - 30
    try:
        assert peer_of(bytes(leaf)) == host.identity.peer_id
    except ProtocolError:
        assert position < SIGNATURE_AT
    else:
        assert position >= SIGNATURE_AT or issuer_at <= position < issuer_at + 20


@given(st.integers(0, 339))
def test_a_truncated_certificate_is_rejected(length):
    host = RecordingHost("one")
    with pytest.raises(ProtocolError, match="not a Kairos node certificate"):
        peer_of(Authority(host.network_keys()[0]).leaf(host.identity.peer_id)[:length])
