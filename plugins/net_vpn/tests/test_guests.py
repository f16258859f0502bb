"""Which guests are valid, and how the data plane is configured for them."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_net_vpn.members.guest_rules import configure_guests
from kairos_net_vpn.members.roster import make_roster

from kairos_core import PeerId
from kairos_sdk.overlay import guests
from kairos_sdk.overlay.guests import Guest, add_to_view, admitted_guests, guest_psk, parse_guest, parse_guests
from kairos_sdk.overlay.topology import RosterView

MEMBER, OTHER = PeerId(bytes([1]) * 32), PeerId(bytes([2]) * 32)
KEY, NODE_KEY = bytes([9]) * 32, bytes([8]) * 32
ADDRESS = IPv4Address("10.1.0.9")
PHONE = Guest(KEY, ADDRESS, "192.0.2.9:51820", keepalive=25)
SECRET = bytes(range(32))
ANYTHING: Any = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=20) | st.binary(max_size=40),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=12), inner, max_size=4),
    max_leaves=20,
)


def entry(**named: Guest) -> dict[str, Any]:
    return {"peers": {name: peer.document for name, peer in named.items()}}


def view(leases: dict[IPv4Address, PeerId]) -> RosterView:
    return RosterView(
        me=OTHER,
        own_key=bytes([7]) * 32,
        own_hosts=frozenset(),
        pool=IPv4Network("10.1.0.0/24"),
        entries={MEMBER: {"key": NODE_KEY, "port": 7, "hosts": ["192.0.2.1"]}},
        links=(),
        leases=leases,
    )


def test_a_guest_is_unchanged_after_encoding_and_decoding_its_ledger_entry() -> None:
    router = Guest(KEY, ADDRESS, "[2001:db8::1]:51820", ("192.168.7.0/24", "fd00::/64"), 25)
    assert parse_guests(entry(phone=PHONE, router=router)) == {"phone": PHONE, "router": router}


@pytest.mark.parametrize(
    "change",
    [
        {"key": bytes(31)}, {"key": "text"}, {"address": "10.1.0"}, {"address": 7}, {"endpoint": "host:51820"},
        {"endpoint": "192.0.2.9"}, {"endpoint": "192.0.2.9:0"}, {"endpoint": "192.0.2.9:1\n"}, {"routes": ["all"]},
        {"routes": "10.0.0.0/8"}, {"routes": ["10.0.0.0/8"] * 9}, {"keepalive": -1}, {"keepalive": True},
    ],
)  # fmt: skip
def test_an_invalid_guest_raises_a_readable_error(change: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=r"\w+ \w+"):
        parse_guest({**PHONE.document, **change})


@given(ANYTHING)
def test_an_arbitrary_guest_entry_is_parsed_or_raises_value_error(value: Any) -> None:
    entries = {MEMBER: value if isinstance(value, dict) else {"peers": value}}
    admitted, unusable = admitted_guests(entries, {ADDRESS: MEMBER}, [])
    assert not admitted or not unusable


@given(ANYTHING)
def test_a_ledger_entry_with_an_invalid_guest_value_is_marked_malformed(value: Any) -> None:
    admitted, unusable = admitted_guests({MEMBER: {"peers": {"phone": value}}}, {ADDRESS: MEMBER}, [])
    assert not admitted
    assert unusable == {MEMBER}


def test_an_entry_with_too_many_guests_or_invalid_names_is_rejected() -> None:
    many = {f"p{number}": PHONE for number in range(guests.MAX_GUESTS + 1)}
    for bad in (entry(**many), {"peers": {"a\nb": PHONE.document}}, {"peers": {"": PHONE.document}}):
        with pytest.raises(ValueError, match=r"an? "):
            parse_guests(bad)


def test_a_wireguard_guest_is_valid_only_while_its_address_is_leased() -> None:
    entries = {MEMBER: entry(phone=PHONE)}
    admitted, unusable = admitted_guests(entries, {ADDRESS: MEMBER}, [])
    assert [(each.name, each.admitted_by) for each in admitted.values()] == [("phone", MEMBER)]
    assert not unusable
    assert admitted_guests(entries, {ADDRESS: OTHER}, [])[0] == {}
    assert admitted_guests(entries, {}, [])[0] == {}


def test_a_guest_cannot_use_the_public_key_of_a_node() -> None:
    assert admitted_guests({MEMBER: entry(phone=PHONE)}, {ADDRESS: MEMBER}, [KEY, ["unhashable"]])[0] == {}


def test_a_guest_added_by_two_nodes_belongs_to_the_one_with_the_lower_id() -> None:
    second = Guest(KEY, IPv4Address("10.1.0.10"))
    leases = {ADDRESS: OTHER, second.address: MEMBER}
    entries = {OTHER: entry(phone=PHONE), MEMBER: entry(phone=second)}
    assert admitted_guests(entries, leases, [])[0][KEY].admitted_by == MEMBER


def test_guests_are_configured_as_peers_of_the_data_plane() -> None:
    leases = {ADDRESS: MEMBER, IPv4Address("10.1.0.1"): MEMBER}
    admitted, _ = admitted_guests({MEMBER: entry(phone=PHONE)}, leases, [NODE_KEY])
    peers = configure_guests(make_roster(add_to_view(view(leases), admitted)).peers, admitted, SECRET)
    node, phone = peers[NODE_KEY], peers[KEY]
    assert "10.1.0.1" in node.addresses
    assert "10.1.0.9" not in node.addresses
    assert node.psk is None
    assert "10.1.0.9" in phone.addresses
    assert phone.endpoints == ("192.0.2.9:51820",)
    assert (phone.eager, phone.keepalive) == (True, 25.0)
    assert phone.psk == guest_psk(SECRET, KEY) != SECRET


def test_no_handshake_is_started_with_a_guest_that_has_no_endpoint() -> None:
    phone = Guest(KEY, ADDRESS, keepalive=25)
    admitted, _ = admitted_guests({MEMBER: entry(phone=phone)}, {ADDRESS: MEMBER}, [])
    peer = configure_guests(make_roster(add_to_view(view({ADDRESS: MEMBER}), admitted)).peers, admitted, SECRET)[KEY]
    assert (peer.endpoints, peer.eager, peer.keepalive) == ((), False, 0.0)


def test_each_guest_has_its_own_pre_shared_key() -> None:
    secret = guest_psk(SECRET, KEY)
    assert len({secret, guest_psk(SECRET, NODE_KEY), guest_psk(bytes(32), KEY), SECRET}) == 4
    admitted, _ = admitted_guests({MEMBER: entry(phone=PHONE)}, {ADDRESS: MEMBER}, [])
    peers = configure_guests(make_roster(add_to_view(view({ADDRESS: MEMBER}), admitted)).peers, admitted, SECRET)
    assert repr(secret)[2:-1] not in repr(peers)
