"""Requests for NAT probing share an address list with the members' records."""

from hypothesis import given
from hypothesis import strategies as st
from kairos_discovery_dht.address_record import MAX_RECORDS, MAX_REQUESTS, AddressList, Record, RequestSlot
from kairos_discovery_dht.probing_slots import read_slots, write_slot

from kairos_core import Address
from kairos_sdk.probing.requests import Offer, Request

HOME = "203.0.113.1"
NOW = 1_800_000_000
REQUEST = Request(host="203.0.113.2", run=9, is_symmetric=True, wanted=frozenset([HOME]), offer=Offer(HOME, 4000))


def list_of(members):
    page = AddressList(b"s" * 32)
    page.add(*(Record(b"%06d" % number, NOW, Address(HOME, 2000 + number)) for number in range(members)))
    return page


def stored(page):
    page.write(bytes(12), 0)
    copy = list_of(0)
    assert copy.read(page.item)
    assert copy.is_written
    return copy


def test_a_withdrawn_request_does_not_return_with_an_old_copy():
    page = list_of(2)
    assert not write_slot([page], b"abcd", None, NOW)
    assert write_slot([page], b"abcd", REQUEST, NOW)
    assert not write_slot([page], b"abcd", REQUEST, NOW + 1)
    old = stored(page)
    assert read_slots([old], HOME) == {b"abcd": REQUEST}
    assert write_slot([page], b"abcd", None, NOW)
    page.read(old.item)
    assert read_slots([stored(page), old], HOME) == {}


def test_a_full_list_has_room_for_the_latest_requests_even_from_a_slow_clock():
    page = list_of(MAX_RECORDS)
    page.name_relays(["relay.example:443"])
    for number in range(10):
        write_slot([page], b"%04d" % number, REQUEST, 0)
    copy = stored(page)
    assert sorted(read_slots([copy], HOME)) == [b"%04d" % number for number in range(10 - MAX_REQUESTS, 10)]
    assert copy.relays.addresses == ("relay.example:443",)


@given(st.binary(min_size=4, max_size=4), st.binary(min_size=15, max_size=15).filter(any))
def test_no_request_is_taken_for_a_record_or_a_relay(author, body):
    page = list_of(2)
    page.add_requests(RequestSlot(NOW, author, body))
    copy = stored(page)
    assert copy.records == list_of(2).records
    assert not copy.relays.addresses
    assert read_slots([copy], HOME).keys() == {author}
