"""Only the intended recipients decrypt datagrams and secrets; anything else is a ProtocolError with a drop reason."""

from __future__ import annotations

import random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from kairos_core import ProtocolError
from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.seal import SEAL_OVERHEAD, DatagramSeal, nonce_of, open_sealed, seal_to
from kairos_core.crypto.token import new_token
from kairos_core.net.drops import Drop

NOON = 1_800_001_800.0
NONCE = bytes(range(12))


def seal_at(unix_now: float, seed: int = 1) -> DatagramSeal:
    seal = DatagramSeal()
    seal.use(Keyring(new_token(random.Random(seed).choice)).accepted(unix_now))
    return seal


def drop_of(seal: DatagramSeal, datagram: bytes) -> str:
    with pytest.raises(ProtocolError) as caught:
        seal.open(datagram)
    return caught.value.drop


@given(st.binary(min_size=1, max_size=1200), st.binary(min_size=12, max_size=12))
def test_an_encrypted_datagram_round_trips(plaintext: bytes, nonce: bytes) -> None:
    datagram = seal_at(NOON).seal(plaintext, nonce)
    assert len(datagram) == len(plaintext) + SEAL_OVERHEAD
    assert nonce_of(datagram) == nonce
    assert seal_at(NOON).open(datagram) == plaintext


@pytest.mark.parametrize("skew", [-3600, 3600])
def test_a_datagram_encrypted_with_the_previous_or_next_key_is_decrypted(skew: float) -> None:
    assert seal_at(NOON + skew).open(seal_at(NOON).seal(b"hello", NONCE)) == b"hello"


@pytest.mark.parametrize("skew", [-7200, 7200, -NOON])
def test_a_datagram_from_a_distant_key_epoch_is_dropped_as_undecryptable(skew: float) -> None:
    assert drop_of(seal_at(NOON + skew), seal_at(NOON).seal(b"hello", NONCE)) == Drop.UNKNOWN_KEY


def test_a_node_with_a_wrong_clock_can_send_with_the_clock_independent_key() -> None:
    ring = Keyring(new_token(random.Random(1).choice))
    joining = DatagramSeal()
    joining.use((ring.key(None),))
    assert seal_at(NOON).open(joining.seal(b"let me in", NONCE)) == b"let me in"


def test_a_datagram_encrypted_for_another_network_token_is_dropped() -> None:
    assert drop_of(seal_at(NOON), seal_at(NOON, seed=2).seal(b"hello", NONCE)) == Drop.UNKNOWN_KEY


def test_datagram_encryption_switches_keys_with_each_epoch() -> None:
    ring = Keyring(new_token(random.Random(1).choice))
    seal = DatagramSeal()
    seal.use(ring.accepted(NOON))
    first = seal.seal(b"x", NONCE)
    seal.use(ring.accepted(NOON + 3600))
    assert seal.seal(b"x", NONCE) != first
    assert seal.open(first) == b"x"
    seal.use(ring.accepted(NOON + 7200))
    assert drop_of(seal, first) == Drop.UNKNOWN_KEY


@given(st.integers(0, SEAL_OVERHEAD))
def test_a_datagram_without_a_payload_is_dropped_as_truncated(length: int) -> None:
    assert drop_of(seal_at(NOON), seal_at(NOON).seal(b"hello", NONCE)[:length]) == Drop.TRUNCATED


@given(cut=st.integers(1, 1000))
def test_a_truncated_datagram_is_dropped_with_a_reason(cut: int) -> None:
    datagram = seal_at(NOON).seal(bytes(500), NONCE)
    shorter = datagram[: -(cut % len(datagram)) or len(datagram)]
    if shorter != datagram:
        assert drop_of(seal_at(NOON), shorter) in (Drop.TRUNCATED, Drop.UNSEAL)


@given(st.integers(0, 10_000))
def test_a_datagram_with_a_flipped_bit_is_dropped_with_the_matching_reason(bit: int) -> None:
    datagram = bytearray(seal_at(NOON).seal(b"the contents", NONCE))
    bit %= len(datagram) * 8
    datagram[bit // 8] ^= 1 << bit % 8
    expected = Drop.VERSION if bit < 8 else Drop.UNKNOWN_KEY if bit < 40 else Drop.UNSEAL
    assert drop_of(seal_at(NOON), bytes(datagram)) == expected


@given(st.binary(max_size=1500))
@example(bytes([1]) + bytes(100))
def test_random_bytes_are_refused(datagram: bytes) -> None:
    assert drop_of(seal_at(NOON), datagram) in (Drop.TRUNCATED, Drop.VERSION, Drop.UNKNOWN_KEY)


ALICE, BOB, EVE = (Identity(bytes([n]) * 32) for n in (1, 2, 3))
RANDOM = bytes(range(64))


def public(identity: Identity) -> bytes:
    return identity.exchange_key("seal").public_key().public_bytes_raw()


def sealed(plaintext: bytes = b"join token") -> dict[str, object]:
    return seal_to({"alice": public(ALICE), "bob": public(BOB)}, plaintext, b"secret/join", RANDOM)


@given(st.binary(max_size=4096))
def test_each_recipient_can_decrypt_a_sealed_secret(plaintext: bytes) -> None:
    for name, identity in (("alice", ALICE), ("bob", BOB)):
        key = identity.exchange_key("seal")
        assert open_sealed(name, key, sealed(plaintext), b"secret/join") == plaintext


def test_a_non_recipient_cannot_decrypt_a_secret() -> None:
    assert open_sealed("eve", EVE.exchange_key("seal"), sealed(), b"secret/join") is None


def test_a_sealed_secret_does_not_reveal_its_plaintext() -> None:
    text = sealed(b"K10 the join token")["text"]
    assert isinstance(text, bytes)
    assert b"join" not in text


@pytest.mark.parametrize(
    ("name", "identity", "context"),
    [
        ("alice", EVE, b"secret/join"),  # another node's key under a recipient's name
        ("alice", BOB, b"secret/join"),
        ("alice", ALICE, b"secret/kubeconfig"),  # moved to another ledger key
    ],
)
def test_a_secret_is_not_decrypted_with_a_wrong_key_or_context(name: str, identity: Identity, context: bytes) -> None:
    with pytest.raises(ProtocolError) as caught:
        open_sealed(name, identity.exchange_key("seal"), sealed(), context)
    assert caught.value.drop == Drop.UNSEAL


def test_a_secret_with_a_low_order_public_key_is_rejected() -> None:
    """The all-zero X25519 public key would make every shared secret zero (RFC 7748, section 6.1)."""
    with pytest.raises(ProtocolError) as caught:
        open_sealed("alice", ALICE.exchange_key("seal"), {**sealed(), "by": bytes(32)}, b"secret/join")
    assert caught.value.drop == Drop.UNSEAL


junk = st.none() | st.integers() | st.binary(max_size=64) | st.text(max_size=8)


@given(
    st.fixed_dictionaries(
        {},
        optional={
            "to": junk | st.dictionaries(st.text(max_size=3) | st.just("alice"), junk, max_size=3),
            "by": junk | st.binary(min_size=32, max_size=32),
            "text": junk,
        },
    )
)
@settings(max_examples=200)
def test_hostile_sealed_secrets_raise_only_protocol_errors(hostile: dict[str, object]) -> None:
    drop = None
    try:
        assert open_sealed("alice", ALICE.exchange_key("seal"), hostile, b"secret/join") is None
    except ProtocolError as error:
        drop = error.drop
    assert drop in (None, Drop.MALFORMED, Drop.UNSEAL)


@given(part=st.sampled_from(["to", "by", "text"]), bit=st.integers(0, 10_000))
def test_a_sealed_secret_with_one_flipped_bit_is_rejected(part: str, bit: int) -> None:
    altered = sealed()
    where = altered["to"]["alice"] if part == "to" else altered[part]  # type: ignore[index]
    assert isinstance(where, bytes)
    flipped = bytearray(where)
    bit %= len(flipped) * 8
    flipped[bit // 8] ^= 1 << bit % 8
    altered[part] = {"alice": bytes(flipped)} if part == "to" else bytes(flipped)
    with pytest.raises(ProtocolError) as caught:
        open_sealed("alice", ALICE.exchange_key("seal"), altered, b"secret/join")
    assert caught.value.drop == Drop.UNSEAL
