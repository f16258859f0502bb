"""Tests that relay addresses are stored in the DHT address list without changing its size."""

from hypothesis import given
from hypothesis import strategies as st
from kairos_discovery_dht.address_record import MAX_RECORDS, AddressList, Record, RelayList

from kairos_core import Address

RELAYS = ("relay.example:443", "[2001:db8::7]:8443")


def written(members, relays, chance=0):
    page = AddressList(bytes(32))
    page.add(*(Record(bytes([n + 1]) * 6, 1000 + n, Address(f"198.51.100.{n + 1}", 7373)) for n in range(members)))
    page.name_relays(relays)
    page.write(bytes(12), chance)
    return page


@given(st.binary(max_size=600) | st.text("a:. \0\n", max_size=600).map(str.encode))
def test_decoding_arbitrary_bytes_gives_a_valid_relay_list_of_bounded_size(data):
    relays = RelayList.decode(data)
    assert len(relays.pieces()) <= 6
    assert RelayList.decode(b"".join(relays.pieces())) == relays


def test_a_relay_address_that_does_not_fit_is_omitted():
    assert RelayList.fitting(1, ["x" * 200 + ":443", *RELAYS]).addresses == RELAYS


def test_adding_relays_to_a_full_address_list_keeps_its_size():
    page, reader = written(MAX_RECORDS, RELAYS), AddressList(bytes(32))
    assert reader.read(page.item)
    assert (reader.relays.addresses, len(reader.records), reader.is_written) == (RELAYS, MAX_RECORDS - 2, True)
    assert len(page.item[b"v"]) == len(written(1, ()).item[b"v"])


def test_a_node_republishes_relay_addresses_that_another_node_overwrote():
    page = written(2, RELAYS)
    assert page.read(written(2, (), chance=1).item)
    assert (page.relays.addresses, page.is_written) == (RELAYS, False)


def test_a_replayed_address_list_does_not_restore_old_relays():
    page = written(2, RELAYS)
    page.name_relays(["new.example:443"])
    assert page.read(page.item)
    assert page.relays.addresses == ("new.example:443",)
