"""A node of a private DHT sends a host on the internet no more bytes than it gets, and still serves its members."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_discovery_dht.address_record import AddressList, Record
from kairos_discovery_dht.bencode import encode
from kairos_discovery_dht.bootstrap import BootstrapNode
from kairos_discovery_dht.contacts import Contacts
from kairos_discovery_dht.external_address import PING_SIZE
from kairos_discovery_dht.krpc import Contact, decode_message, encode_padded_query, encode_query
from kairos_discovery_dht.rendezvous import Rendezvous
from kairos_discovery_dht.storage import Storage

from kairos_core import MAX_DATAGRAM, Address, RendezvousNames

IPV4 = Address("192.88.99.7", 7373)
IPV6 = Address("3ffe:7::1", 7373)
PRIVATE = Address("10.0.0.7", 7373)
PUBLIC_NODES = [Contact(bytes([n]) * 20, Address(f"192.88.99.{100 + n}", 7373)) for n in range(8)]
ME = b"i" * 20


def ask(store, source, method, size=0, **arguments):
    arguments = {name.encode(): value for name, value in arguments.items()}
    query = (
        encode_padded_query(b"tttt", ME, method, arguments, size)
        if size
        else encode_query(b"tttt", ME, method, arguments)
    )
    return decode_message(store.answer(decode_message(query), source, 0.0))


def version(number):
    page = AddressList(b"s" * 32)
    page.add(Record(b"sixsix", number, IPV4))
    for _ in range(number):
        page.write(bytes(12), 0)
    return page


def put(store, source, page):
    token = ask(store, source, b"get_peers", info_hash=bytes(20)).token
    return ask(store, source, b"put", token=token, **{key.decode(): value for key, value in page.item.items()})


PAGE = version(2)


def full_store():
    """Return a node that has an item and announcements under one target, from private and public addresses."""
    store = Storage(b"m" * 20, b"secret", lambda _: [Contact(b"n" * 20, PRIVATE), *PUBLIC_NODES])
    for source in (PRIVATE, IPV4, IPV6):
        token = ask(store, source, b"get_peers", info_hash=bytes(20)).token
        for port in range(1, 11):
            ask(store, source, b"announce_peer", info_hash=PAGE.target, token=token, port=port)
        put(store, source, PAGE)
    return store


STORE = full_store()


@given(
    source=st.sampled_from([IPV4, IPV6]),
    transaction=st.binary(max_size=16),
    method=st.sampled_from([b"ping", b"find_node", b"get", b"get_peers", b"put", b"announce_peer", b""]),
    arguments=st.dictionaries(st.sampled_from([b"target", b"info_hash"]), st.sampled_from([PAGE.target, ME, b""])),
    more=st.dictionaries(st.sampled_from([b"seq", b"pad"]), st.integers(0, 2**62) | st.integers(0, 1100).map(bytes)),
)
def test_no_reply_to_the_internet_is_larger_than_its_query(source, transaction, method, arguments, more):
    query = encode({b"a": {b"id": ME, **arguments, **more}, b"q": method, b"t": transaction, b"y": b"q"})
    assert len(STORE.answer(decode_message(query), source, 0.0)) <= len(query)


@pytest.mark.parametrize("source", [IPV4, IPV6])
def test_a_member_gets_its_address_and_a_token_at_once_and_the_item_for_a_padded_query(source):
    short = ask(STORE, source, b"get", target=PAGE.target)
    assert (short.is_truncated, short.item, short.seen, bool(short.token)) == (True, {}, source, True)
    assert ask(STORE, source, b"get", MAX_DATAGRAM, target=PAGE.target).item == PAGE.item
    known = ask(STORE, source, b"get", target=PAGE.target, seq=PAGE.version)
    assert (known.is_truncated, known.item, known.seen) == (False, {b"seq": PAGE.version}, source)
    assert ask(STORE, source, b"ping", PING_SIZE).seen == source


def test_private_addresses_are_named_only_to_private_addresses():
    for source in (PRIVATE, IPV4, IPV6):
        reply = ask(STORE, source, b"get_peers", MAX_DATAGRAM, info_hash=PAGE.target)
        assert (PRIVATE in [each.address for each in reply.nodes]) is (source == PRIVATE)
        assert (PRIVATE.host in [each.host for each in reply.values]) is (source == PRIVATE)
        assert set(PUBLIC_NODES) <= set(reply.nodes)
        assert {IPV4.host, IPV6.host} <= {each.host for each in reply.values}


@pytest.mark.parametrize("source", [IPV4, IPV6])
def test_an_outdated_write_pays_for_one_reply_with_the_item(source):
    store = full_store()
    put(store, source, version(1))
    assert ask(store, Address(source.host, 53), b"get", target=PAGE.target).item == {}
    assert ask(store, source, b"get", target=PAGE.target).item == PAGE.item
    assert ask(store, source, b"get", target=PAGE.target).item == {}


@pytest.mark.parametrize("host", ["192.88.99.{}", "3ffe:{}::1"])
def test_members_find_each_other_through_a_relay_that_sends_no_more_than_it_receives(host):
    relay, relay_address = BootstrapNode(), Address(host.format(9), 443)
    members = {}
    found = {}
    balance = 0
    for tick in range(300):
        now = tick / 10
        if tick in (0, 50, 100):
            member = Rendezvous(lambda _: b"s" * 32, [relay_address], Contacts(), random.Random(tick))
            member.use(RendezvousNames(("now",), frozenset({"now"})), now)
            members[Address(host.format(len(members) + 1), 7373)] = member
        for address, member in members.items():
            member.is_lonely = not found.get(address)
            member.handle_timer(now, 1e9 + now)
            for query, _ in list(member.datagrams_to_send()):
                reply = relay.answer(query, address, now)
                balance += len(query) - len(reply)
                assert balance >= 0
                member.receive(reply, relay_address, now, 1e9 + now)
            found.setdefault(address, set()).update(member.addresses_found())
    assert found == {address: members.keys() - {address} for address in members}
