"""The handshake, against an independent implementation and against itself."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from hypothesis import given
from hypothesis import strategies as st
from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.wireguard import noise, spec
from kairos_net_vpn.wireguard.noise import LocalKeys, RemoteKeys

_document = json.loads(Path(__file__).with_name("vectors.json").read_text())
vectors = SimpleNamespace(
    **{name.upper(): bytes.fromhex(value) for name, value in _document.items() if name != "source"}
)

MAC_START, MAC_END = -2 * spec.MAC, -spec.MAC


def local(seed: bytes, psk: bytes = vectors.PSK) -> LocalKeys:
    return LocalKeys(X25519PrivateKey.from_private_bytes(seed), psk)


ALICE, BOB = local(vectors.STATIC_INITIATOR), local(vectors.STATIC_RESPONDER)


def initiation(index: int = 7) -> tuple[bytes, noise.HandshakeState]:
    remote = RemoteKeys(ALICE, BOB.public)
    return noise.initiate(ALICE, remote, seed=vectors.EPHEMERAL_INITIATOR, timestamp=vectors.TIMESTAMP, index=index)


def response(message: bytes, responder: LocalKeys = BOB) -> tuple[bytes, noise.SessionKeys]:
    noise.check(responder, message, spec.INITIATION_SIZE)
    received = noise.read_initiation(responder, message)
    remote = RemoteKeys(responder, received.public)
    noise.authenticate(received, remote)
    return noise.respond(remote, received, seed=vectors.EPHEMERAL_RESPONDER, index=9)


def test_the_handshake_initiation_is_identical_to_that_of_another_implementation() -> None:
    message, _ = initiation()
    assert len(message) == 148
    assert message[:8] == bytes.fromhex("0100000007000000")
    assert message[8:MAC_START] == vectors.INITIATION


def test_the_handshake_response_is_identical_to_that_of_another_implementation() -> None:
    message, _ = response(initiation()[0])
    assert len(message) == 92
    assert message[:12] == bytes.fromhex("020000000900000007000000")
    assert message[12:MAC_START] == vectors.RESPONSE


def test_both_ends_derive_the_same_transport_keys_as_another_implementation() -> None:
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

    message, handshake = initiation()
    answer, bobs = response(message)
    alices = noise.read_response(ALICE, handshake, answer)
    assert (alices.send, alices.receive) == (bobs.receive, bobs.send)
    assert (alices.remote_index, bobs.remote_index) == (9, 7)
    for key, expected in (
        (alices.send, vectors.FIRST_FROM_INITIATOR),
        (bobs.send, vectors.FIRST_FROM_RESPONDER),
    ):
        assert ChaCha20Poly1305(key).encrypt(bytes(12), vectors.PLAINTEXT, None) == expected


def test_the_responder_learns_the_initiators_key_and_timestamp() -> None:
    received = noise.read_initiation(BOB, initiation()[0])
    assert received.public == ALICE.public
    assert noise.authenticate(received, RemoteKeys(BOB, ALICE.public)) == vectors.TIMESTAMP


def test_a_handshake_with_a_different_token_fails_at_the_response() -> None:
    message, handshake = initiation()
    answer, _ = response(message, local(vectors.STATIC_RESPONDER, psk=bytes(32)))
    with pytest.raises(Refused) as refused:
        noise.read_response(ALICE, handshake, answer)
    assert refused.value.drop is VpnDrop.UNSEAL


def test_a_per_peer_psk_replaces_the_network_psk() -> None:
    alone = bytes(range(32))
    remote = RemoteKeys(ALICE, BOB.public, alone)
    message, handshake = noise.initiate(
        ALICE, remote, seed=vectors.EPHEMERAL_INITIATOR, timestamp=vectors.TIMESTAMP, index=7
    )
    refused_answer, _ = response(message)  # with the network's PSK
    with pytest.raises(Refused):
        noise.read_response(ALICE, handshake, refused_answer)
    received = noise.read_initiation(BOB, message)
    peer = RemoteKeys(BOB, ALICE.public, alone)
    noise.authenticate(received, peer)
    answer, keys = noise.respond(peer, received, seed=vectors.EPHEMERAL_RESPONDER, index=9)
    assert noise.read_response(ALICE, handshake, answer).send == keys.receive


def test_a_handshake_still_accepts_a_valid_response_after_an_invalid_one() -> None:
    message, handshake = initiation()
    good, _ = response(message)
    bad = good[:50] + bytes([good[50] ^ 1]) + good[51:]
    with pytest.raises(Refused):
        noise.read_response(ALICE, handshake, bad)
    assert noise.read_response(ALICE, handshake, good).remote_index == 9


def test_a_handshake_for_another_public_key_fails_the_mac1_check() -> None:
    with pytest.raises(Refused) as refused:
        noise.check(ALICE, initiation()[0], spec.INITIATION_SIZE)
    assert refused.value.drop is VpnDrop.BAD_MAC


def test_a_public_key_that_yields_no_shared_secret_is_refused() -> None:
    with pytest.raises(Refused) as refused:
        RemoteKeys(ALICE, bytes(32))
    assert refused.value.drop is VpnDrop.BAD_KEY


@given(st.binary(max_size=200))
def test_random_bytes_are_rejected_as_a_handshake(data: bytes) -> None:
    for size in (spec.INITIATION_SIZE, spec.RESPONSE_SIZE):
        with pytest.raises(Refused):
            noise.check(BOB, data, size)


@given(st.integers(0, 148 + MAC_END - 1), st.integers(1, 255))
def test_a_modified_initiation_fails_the_mac1_check(position: int, mask: int) -> None:
    message = bytearray(initiation()[0])
    message[position] ^= mask
    with pytest.raises(Refused) as refused:
        response(bytes(message))
    assert refused.value.drop is VpnDrop.BAD_MAC


@given(st.integers(8, 148 + MAC_START - 1), st.integers(1, 255))
def test_a_modified_initiation_with_a_valid_mac1_is_rejected(position: int, mask: int) -> None:
    message = bytearray(initiation()[0][:MAC_START])
    message[position] ^= mask
    remade = RemoteKeys(ALICE, BOB.public).with_macs(bytes(message))
    with pytest.raises(Refused) as refused:
        response(remade)
    assert refused.value.drop in (VpnDrop.UNSEAL, VpnDrop.BAD_KEY)


@given(st.floats(0, 4e9), st.floats(0, 4e9))
def test_tai64n_labels_sort_in_time_order(one: float, other: float) -> None:
    if one < other:
        assert noise.tai64n(one) <= noise.tai64n(other)
    assert len(noise.tai64n(one)) == 12


def test_the_tai64n_label_of_the_unix_epoch_is_correct() -> None:
    # 1970-01-01 00:00:00 is TAI second 10 after 2^62 (Bernstein, TAI64).
    assert noise.tai64n(0.0).hex() == "400000000000000a00000000"


def test_the_repr_of_handshake_objects_hides_secrets() -> None:
    message, handshake = initiation()
    _, keys = response(message)
    shown = repr((ALICE, RemoteKeys(ALICE, BOB.public), keys, handshake, noise.read_initiation(BOB, message)))
    for secret in (vectors.PSK, vectors.STATIC_INITIATOR, keys.send, keys.receive):
        assert repr(secret)[2:-1] not in shown
        assert secret.hex() not in shown
