"""Tests of how the relay client assigns loopback addresses to peers."""

import pytest
from kairos_discovery_relay.client.hosts import MAX_MEMBERS, LoopbackAddresses

from kairos_core import Address, ProtocolError


def test_each_relayed_peer_has_a_stable_unique_loopback_address():
    hosts = LoopbackAddresses()
    members = [bytes(8), b"\xff" * 8, (65534).to_bytes(8), (2 * 65534).to_bytes(8)]  # three of them collide
    found = [hosts.host_of(member) for member in members]
    assert len(set(found)) == len(members)
    assert found == [hosts.host_of(member) for member in members]
    assert [hosts.member_at(host) for host in found] == members
    assert all(Address(host, 1).is_detour for host in found)
    assert hosts.member_at("127.0.0.1") is None


def test_only_a_limited_number_of_relayed_peers_get_a_loopback_address():
    hosts = LoopbackAddresses()
    for number in range(MAX_MEMBERS):
        hosts.host_of(number.to_bytes(8))
    with pytest.raises(ProtocolError, match="relay_crowded"):
        hosts.host_of(b"one more")
    assert hosts.host_of(bytes(8)) == "127.77.0.1"
