import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_discovery_dht.address_record import AddressList, Record
from kairos_discovery_dht.bencode import Value
from kairos_discovery_dht.krpc import Contact, Failure, Query, Reply, decode_message
from kairos_discovery_dht.storage import KEPT_ITEM, MAX_OF_HOST, MAX_STORED, TOKEN_TIME, Storage

from kairos_core import Address

HERE = Address("198.51.100.7", 7373)
NEAR = Contact(b"n" * 20, Address("198.51.100.8", 7373))


def storage() -> Storage:
    return Storage(b"m" * 20, b"secret", lambda _target: [NEAR])


def ask(
    store: Storage, method: bytes, arguments: dict[bytes, Value], now: float = 0.0, source: Address = HERE
) -> Reply | Failure:
    answer = decode_message(store.answer(Query(b"t", method, {b"id": b"i" * 20, **arguments}), source, now))
    assert isinstance(answer, Reply | Failure)
    return answer


def page(version: int = 1, secret: bytes = b"s" * 32) -> AddressList:
    made = AddressList(secret)
    made.add(Record(b"sixsix", version, HERE))
    for _ in range(version):
        made.write(bytes(12), 0)
    return made


def put(store: Storage, made: AddressList, now: float = 0.0, source: Address = HERE, **more: Value) -> Reply | Failure:
    found = ask(store, b"get", {b"target": made.target}, now, source)
    assert isinstance(found, Reply)
    assert found.token is not None
    return ask(
        store, b"put", {**made.item, b"token": found.token, **{k.encode(): v for k, v in more.items()}}, now, source
    )


def test_a_stored_item_is_served_for_two_hours() -> None:
    store, made = storage(), page()
    written: list[bytes] = []
    store.written = written.append
    assert isinstance(put(store, made), Reply)
    for seq, expected in ((None, made.item), (made.version - 1, made.item), (made.version, {b"seq": made.version})):
        given_seq: dict[bytes, Value] = {} if seq is None else {b"seq": seq}
        found = ask(store, b"get", {b"target": made.target, **given_seq})
        assert isinstance(found, Reply)
        assert (found.item, found.nodes) == (expected, (NEAR,))
    assert isinstance(put(store, made, 100.0), Reply), "again: it is kept for longer"
    assert written == [made.target]
    assert store.item(made.target, KEPT_ITEM + 99) == made.item
    assert store.item(made.target, KEPT_ITEM + 101) == {}


def test_storing_an_outdated_or_conflicting_item_version_is_refused() -> None:
    store = storage()
    put(store, page(2))
    assert put(store, page(1)) == Failure(b"t", 302)
    other = AddressList(b"s" * 32)
    other.add(Record(b"others", 1, HERE))
    other.write(bytes(12), 0)
    other.write(bytes(12), 0)
    assert put(store, other) == Failure(b"t", 302)


@pytest.mark.parametrize(
    ("field", "value", "code"),
    [("sig", bytes(64), 206), ("v", b"x", 206), ("v", bytes(1000), 205), ("k", b"short", 206), ("token", b"x", 203)],
)
def test_a_request_to_store_an_invalid_or_oversized_item_is_refused(field: str, value: Value, code: int) -> None:
    store, made = storage(), page()
    assert put(store, made, **{field: value}) == Failure(b"t", code)
    assert store.item(made.target, 0.0) == {}


def test_a_write_token_is_valid_for_one_host_for_a_limited_time() -> None:
    store, made = storage(), page()
    found = ask(store, b"get", {b"target": made.target})
    assert isinstance(found, Reply)
    item: dict[bytes, Value] = {**made.item, b"token": found.token or b""}
    assert isinstance(ask(store, b"put", item, TOKEN_TIME * 2 + 1), Failure)
    assert isinstance(ask(store, b"put", item, 1.0, Address("198.51.100.9", 7373)), Failure)
    assert isinstance(ask(store, b"put", item, TOKEN_TIME + 1), Reply)


def test_an_announced_peer_is_stored_with_its_source_port_or_stated_port() -> None:
    store, place = storage(), b"p" * 20
    found = ask(store, b"get_peers", {b"info_hash": place})
    assert isinstance(found, Reply)
    for arguments in ({b"implied_port": 1, b"port": 1}, {b"port": 99}):
        ask(store, b"announce_peer", {b"info_hash": place, b"token": found.token or b"", **arguments})
    found = ask(store, b"get_peers", {b"info_hash": place})
    assert isinstance(found, Reply)
    assert found.values == (HERE, Address(HERE.host, 99))


def test_stored_items_are_limited_per_host() -> None:
    store, refused = storage(), 0
    for number in range(MAX_OF_HOST + 5):
        refused += isinstance(put(store, page(secret=number.to_bytes(32))), Failure)
    assert refused == 5
    assert isinstance(put(store, page(), source=Address("203.0.113.1", 1)), Reply)
    assert isinstance(put(store, page(secret=b"x" * 32), KEPT_ITEM + 1), Reply), "expired items are removed"
    assert store._hosts.total() == 1


def test_a_flood_from_many_hosts_evicts_no_stored_item() -> None:
    store, first = storage(), page()
    put(store, first)
    for number in range(MAX_STORED + 50):
        source = Address(f"10.{number >> 8}.{number & 255}.1", 1)
        found = ask(store, b"get_peers", {b"info_hash": b"p" * 20}, source=source)
        assert isinstance(found, Reply)
        ask(store, b"announce_peer", {b"info_hash": b"p" * 20, b"token": found.token or b"", b"port": 1}, source=source)
    assert store._hosts.total() == sum(map(len, store._places.values())) == MAX_STORED
    assert store.item(first.target, 0.0) == first.item


METHODS = st.sampled_from([b"ping", b"find_node", b"get", b"put", b"get_peers", b"announce_peer", b"vote", b""])
NAMES = st.sampled_from([b"target", b"info_hash", b"k", b"v", b"seq", b"sig", b"token", b"port", b"salt", b"cas"])
VALUES = st.integers() | st.binary(max_size=64) | st.just(b"t" * 20) | st.lists(st.integers(), max_size=2)


@given(METHODS, st.dictionaries(NAMES, VALUES))
def test_any_query_gets_a_reply_or_an_error(method: bytes, arguments: dict[bytes, Value]) -> None:
    ask(storage(), method, arguments)
