"""Tests that nodes publish their configured relays, and that nodes without configured relays use the published ones."""

from collections.abc import Mapping
from typing import Any

import pytest
from kairos_discovery_relay.relay_selection import MAX_RELAYS, TOPIC, relays_to_use

from kairos_core import PeerId
from kairos_testing.discoveries import FakeDiscoveryHost

ONE, OTHER = "203.0.113.7:443", "relay.example:443"


class Publishing(FakeDiscoveryHost):
    """A fake of the node interface that discovery plugins use, with a ledger that the test nodes share."""

    def __init__(self, ledger: dict[PeerId, Any], port: int) -> None:
        super().__init__("ours", port)
        self._ledger = ledger

    def publish(self, topic: str, value: Mapping[str, Any] | None) -> None:
        assert topic == TOPIC
        self._ledger.pop(self.me, None)
        if value is not None:
            self._ledger[self.me] = value

    def published(self, topic: str) -> Mapping[PeerId, Any]:
        assert topic == TOPIC
        return dict(self._ledger)


def test_a_node_without_configured_relays_uses_the_published_ones():
    ledger = {}
    named, unnamed, another = (Publishing(ledger, port) for port in (7001, 7002, 7003))
    assert relays_to_use((), unnamed) == ()
    assert relays_to_use((ONE,), named) == (ONE,)
    assert relays_to_use((OTHER,), another) == (OTHER,)
    assert relays_to_use((), unnamed) == tuple(sorted((ONE, OTHER)))
    assert unnamed.me not in ledger, "learned relays are not republished"


def test_relays_removed_from_the_configuration_are_unpublished():
    ledger = {}
    node = Publishing(ledger, 7001)
    relays_to_use((ONE,), node)
    assert ledger
    assert relays_to_use((), node) == ()
    assert not ledger


@pytest.mark.parametrize("entry", [{}, {"at": 7}, {"at": [None, "", "no-port", "a:0x1", "x" * 400 + ":1"]}, {"at": {}}])
def test_invalid_published_relay_addresses_are_ignored(entry):
    assert relays_to_use((), Publishing({PeerId(bytes(32)): entry}, 7001)) == ()


def test_a_node_uses_a_limited_number_of_relays_published_by_peers():
    ledger = {PeerId(bytes([n]) * 32): {"at": [f"203.0.113.{n}:{port}" for port in range(1, 99)]} for n in range(9)}
    assert len(relays_to_use((), Publishing(ledger, 7001))) == MAX_RELAYS


def test_a_node_does_not_republish_relay_addresses_learned_from_the_dht():
    node = Publishing({}, 7001)
    node.relay_hints.report((OTHER,))
    assert (relays_to_use((), node), node.relay_hints.named) == ((OTHER,), ())
    assert (relays_to_use((ONE,), node), node.relay_hints.named) == ((ONE,), (ONE,))


@pytest.mark.parametrize("text", ["a..b:443", "x" * 64 + ":443", "a\0b:443", "\x1b[2J:443"])
def test_invalid_relay_host_names_are_ignored(text):
    node = Publishing({PeerId(bytes(32)): {"at": [text]}}, 7001)
    node.relay_hints.report((text, ONE))
    assert relays_to_use((), node) == (ONE,)


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "0.0.0.0", "[::1]", "[::ffff:127.0.0.1]", "[fe80::1%eth0]"])
def test_a_machine_local_relay_address_is_ignored_by_other_nodes(host):
    ledger, local = {}, f"{host}:9100"
    configuring, other = Publishing(ledger, 7001), Publishing(ledger, 7002)
    assert relays_to_use((local, ONE), configuring) == (local, ONE)
    other.relay_hints.report((local,))
    assert (relays_to_use((), other), other.relay_hints.named) == ((ONE,), (ONE,))
