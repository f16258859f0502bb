"""Tests that guests added by a node with the `vpn` plugin become peers of the kernel's WireGuard."""

from __future__ import annotations

from ipaddress import IPv4Address
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_net_wireguard.roster import WantedPeer, configure, make_roster

from kairos_core import Address, PeerId, VpnSettings
from kairos_sdk.overlay.guests import AdmittedGuest, add_to_view, admitted_guests, guest_psk
from kairos_sdk.overlay.topology import RosterView

ONE, TWO = (PeerId(bytes([number]) * 32) for number in (1, 2))
KEY, PSK = b"p" * 32, b"s" * 32
ADDRESS = IPv4Address("10.1.0.9")
PHONE = {"key": KEY, "address": str(ADDRESS)}


def admitted(*entries: dict[str, Any], holder: PeerId = ONE, node_keys: Any = ()) -> dict[bytes, AdmittedGuest]:
    return admitted_guests(dict(zip((ONE, TWO), entries, strict=False)), {ADDRESS: holder}, node_keys)[0]


def peer(**more: Any) -> WantedPeer:
    found = admitted({"peers": {"phone": {**PHONE, **more}}})
    view = RosterView(
        me=ONE, own_key=b"", own_hosts=frozenset(), pool=VpnSettings().pool, entries={}, links=(), leases={}
    )
    return configure(make_roster(add_to_view(view, found), b"n" * 32).peers, found, PSK)[KEY]


def test_a_guest_without_an_endpoint_becomes_a_peer_without_keepalive() -> None:
    found = peer()
    assert {str(prefix) for prefix in found.allowed} == {"10.1.0.9/32"}
    assert (found.endpoints, found.keepalive) == ((), 0)
    assert found.psk == guest_psk(PSK, KEY) != PSK


def test_the_wireguard_and_vpn_plugins_derive_the_same_guest_psk() -> None:
    # From `kairos vpn peer show`: HKDF-SHA256 of the network's key with the guest's public key.
    assert guest_psk(PSK, KEY).hex() == "30c48d96b5dc8c7e765e90d1970636b95e7f80ebbf0ad85250f390c75ed54f90"


def test_the_endpoint_and_keepalive_of_a_guest_are_configured() -> None:
    found = peer(endpoint="192.0.2.9:51820", keepalive=25)
    assert (found.endpoints, found.keepalive) == ((Address("192.0.2.9", 51820),), 25)


def test_a_guest_loses_access_when_it_or_its_lease_is_removed() -> None:
    entry = {"peers": {"phone": PHONE}}
    assert admitted(entry)[KEY].name == "phone"
    assert admitted(entry, holder=TWO) == {}
    assert admitted({"peers": {}}) == {}
    assert admitted(entry, {"dismissed": [ONE.public_key + KEY]}) == {}


def test_a_guest_cannot_use_the_public_key_of_a_node() -> None:
    assert admitted({"peers": {"phone": PHONE}}, node_keys=[KEY]) == {}


@pytest.mark.parametrize(
    "fault", [{"key": b"short"}, {"address": "10.1"}, {"keepalive": -1}, {"endpoint": "x"}, {"routes": 7}]
)
def test_a_malformed_guest_is_ignored(fault: dict[str, Any]) -> None:
    assert admitted({"peers": {"phone": {**PHONE, **fault}}}) == {}


_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.binary(max_size=64) | st.text(max_size=12),
    lambda inner: (
        st.lists(inner, max_size=9)
        | st.dictionaries(st.sampled_from(["phone", *PHONE, "routes", "endpoint", "keepalive"]), inner)
    ),
)


@given(st.dictionaries(st.sampled_from(["peers", "dismissed"]), _values))
def test_arbitrary_ledger_data_never_yields_a_guest_with_an_invalid_key(entry: dict[str, Any]) -> None:
    for found in admitted(entry, {"peers": {"phone": PHONE}}).values():
        assert len(found.peer.key) == 32
