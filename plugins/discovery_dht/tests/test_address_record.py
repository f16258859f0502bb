from dataclasses import replace

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from hypothesis import given
from hypothesis import strategies as st
from kairos_discovery_dht.address_record import MAX_RECORDS, AddressList, Record, signed_text
from kairos_discovery_dht.bencode import Value, encode
from kairos_discovery_dht.krpc import Contact, encode_reply, pack_contacts

from kairos_core import MAX_DATAGRAM, Address

SECRET = b"s" * 32
HERE = Address("198.51.100.7", 7373)


def record(number: int, since: int = 1000) -> Record:
    return Record(number.to_bytes(6), since, Address(f"198.51.100.{number % 250 + 1}", 7373))


def written(*records: Record, secret: bytes = SECRET, nonce: int = 1) -> AddressList:
    page = AddressList(secret)
    page.add(*records)
    page.write(nonce.to_bytes(12), nonce)
    return page


def test_a_member_can_read_addresses_that_another_member_wrote() -> None:
    page, six = AddressList(SECRET), Record(b"sixsix", 7, Address("2001:db8::7", 1))
    assert page.read(written(record(1), six).item)
    assert page.records == {each.who: each for each in (record(1), six)}
    assert page.is_written


def test_the_signed_bytes_match_the_bep_44_test_vector() -> None:
    assert signed_text(1, b"Hello World!") == b"3:seqi1e1:v12:Hello World!"


def test_an_address_list_cannot_be_read_with_a_different_secret() -> None:
    non_member = AddressList(b"x" * 32)
    assert non_member.target != AddressList(SECRET).target
    assert non_member.announcement != AddressList(SECRET).announcement
    assert not non_member.read(written(record(1)).item)


def test_the_size_of_an_address_list_hides_the_number_of_members() -> None:
    sizes = {len(bytes(written(*map(record, range(1, count))).item[b"v"])) for count in (1, 2, 25)}  # type: ignore[arg-type]
    assert len(sizes) == 1


def test_a_reply_with_a_full_address_list_fits_in_one_datagram() -> None:
    full = written(*map(record, range(1, 30)))
    assert len(full.records) == MAX_RECORDS
    nodes = pack_contacts([Contact(b"n" * 20, HERE)] * 8)
    ipv6 = Address("2001:db8::7", 7373)
    assert len(encode_reply(b"four", b"m" * 20, ipv6, {**full.item, **nodes, b"token": b"t" * 8})) <= MAX_DATAGRAM
    assert len(encode(full.item[b"v"])) <= 1000


@pytest.mark.parametrize("field", [b"v", b"sig", b"seq"])
def test_a_tampered_address_list_is_ignored(field: bytes) -> None:
    item = dict(written(record(1)).item)
    value = item[field]
    item[field] = value + 1 if isinstance(value, int) else bytes(len(value))  # type: ignore[arg-type]
    page = AddressList(SECRET)
    assert not page.read(item)
    assert (page.records, page.version) == ({}, 0)


def test_an_address_list_signed_with_another_key_is_ignored() -> None:
    key, value = Ed25519PrivateKey.from_private_bytes(b"k" * 32), bytes(700)
    item: dict[bytes, Value] = {b"v": value, b"seq": 1, b"sig": key.sign(signed_text(1, value))}
    assert not AddressList(SECRET).read(item | {b"k": key.public_key().public_bytes_raw()})


def test_replaying_an_old_address_list_does_not_change_the_listed_members() -> None:
    old = written(record(1), record(2))
    page = AddressList(SECRET)
    page.read(old.item)
    gone = replace(record(2), since=1001, address=None)
    page.add(gone, record(3))
    page.write(bytes(12), 0)
    newest = page.item
    page.read(old.item)
    assert page.records == {each.who: each for each in (record(1), gone, record(3))}
    assert page.item is newest


def test_a_full_address_list_drops_departed_members_before_the_oldest_ones() -> None:
    page = AddressList(SECRET)
    page.add(*(record(number, 1000 + number) for number in range(1, MAX_RECORDS + 1)))
    page.add(replace(record(90, 5000), address=None))
    assert len(page.records) == MAX_RECORDS
    assert all(each.address for each in page.records.values())
    page.add(record(91, 6000))
    assert record(1).who not in page.records
    assert record(91).who in page.records


def test_a_restarted_node_appears_only_once_in_the_address_list() -> None:
    page = AddressList(SECRET)
    page.add(record(1, 10_000), Record(b"before", 9_000, record(1).address), record(2, 10_500), record(3, 1_000))
    assert b"before" not in page.records
    assert len(page.records) == 3
    assert (page.others(record(1).who), page.others(b"nobody")) == (1, 2)


@given(st.lists(st.tuples(st.integers(1, 9), st.integers(0, 9)), max_size=12))
def test_merging_address_lists_gives_the_same_result_in_any_order(changes: list[tuple[int, int]]) -> None:
    records = [record(number, since) for number, since in changes]
    one, other = AddressList(SECRET), AddressList(SECRET)
    one.add(*records)
    for each in reversed(records):
        other.add(each)
    assert one.records == other.records


JUNK = st.none() | st.integers() | st.binary(max_size=70) | st.just(bytes(700))


@given(st.fixed_dictionaries({}, optional={b"v": JUNK, b"seq": JUNK, b"sig": JUNK | st.just(bytes(64)), b"k": JUNK}))
def test_random_items_are_rejected_as_address_lists(item: dict[bytes, Value]) -> None:
    assert not AddressList(SECRET).read(item)
