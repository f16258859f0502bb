import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from kairos_discovery_dht.bencode import encode
from kairos_discovery_dht.krpc import (
    MAX_NODES,
    Contact,
    Failure,
    Query,
    Reply,
    decode_message,
    encode_failure,
    encode_query,
    encode_reply,
    pack,
    pack_contacts,
    unpack,
)

from kairos_core import Address, ProtocolError

ME, OTHER = b"m" * 20, b"o" * 20
HERE = Address("198.51.100.7", 7373)


def test_the_bep_5_ping_example_is_decoded() -> None:
    ping = decode_message(b"d1:ad2:id20:abcdefghij0123456789e1:q4:ping1:t2:aa1:y1:qe")
    assert ping == Query(b"aa", b"ping", {b"id": b"abcdefghij0123456789"})


def test_queries_set_the_read_only_flag() -> None:
    assert b"2:roi1e" in encode_query(b"aa", ME, b"ping", {})


def test_a_reply_contains_the_clients_address_and_known_nodes() -> None:
    nodes = [Contact(OTHER, HERE), Contact(ME, Address("2001:db8::7", 1))]
    reply = decode_message(encode_reply(b"aa", ME, HERE, {**pack_contacts(nodes), b"token": b"t", b"seq": 3}))
    assert reply == Reply(b"aa", ME, HERE, tuple(nodes), (), b"t", {b"seq": 3})


def test_decoding_a_krpc_error_preserves_its_error_code() -> None:
    assert decode_message(encode_failure(b"aa", 302, "older")) == Failure(b"aa", 302)


@given(st.ip_addresses(), st.integers(0, 65535))
def test_a_compact_address_is_either_decoded_without_loss_or_rejected(ip: object, port: int) -> None:
    address = Address(str(ip), port)
    assert unpack(pack(address)) in (address, None)


@pytest.mark.parametrize(
    "host",
    ["127.0.0.1", "0.0.0.0", "224.0.0.251", "255.255.255.255", "169.254.1.1", "::1", "ff02::fb", "::ffff:127.0.0.1"],
)
def test_loopback_multicast_and_link_local_node_addresses_are_rejected(host: str) -> None:
    assert unpack(pack(Address(host, 7373))) is None


def test_a_reply_with_hundreds_of_nodes_is_truncated() -> None:
    nodes = b"".join(OTHER + pack(Address(f"198.51.100.{n}", 1)) for n in range(1, 255))
    reply = decode_message(encode_reply(b"aa", ME, HERE, {b"nodes": nodes}))
    assert isinstance(reply, Reply)
    assert len(reply.nodes) == MAX_NODES


FIELDS = st.sampled_from(
    [b"t", b"y", b"q", b"a", b"r", b"e", b"id", b"nodes", b"values", b"token", b"ip", b"v", b"seq"]
)
LEAVES = st.sampled_from([b"q", b"r", b"e", ME, b"get"]) | st.binary(max_size=30) | st.integers()
TREES = st.recursive(LEAVES, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(FIELDS, inner), max_leaves=12)


@given(st.binary(max_size=80) | st.dictionaries(FIELDS, TREES).map(encode))
@example(
    encode({b"t": b"aa", b"y": b"r", b"r": {b"id": ME, b"nodes": 7, b"values": [1, b"x"], b"token": []}, b"ip": 3})
)
@example(encode({b"t": b"aa", b"y": [b"r"]}))
def test_any_datagram_is_decoded_or_dropped_as_malformed(data: bytes) -> None:
    try:
        assert isinstance(decode_message(data), Query | Reply | Failure)
    except ProtocolError as error:
        assert error.drop == "dht_malformed"
