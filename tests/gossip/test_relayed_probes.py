"""Two nodes that a relay connects, and that may or may not reach each other directly."""

from __future__ import annotations

from random import Random

import pytest

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import new_token
from kairos_core.gossip.join import addresses_of
from kairos_core.gossip.state_machine import Gossip
from kairos_core.ledger.buckets import PEERS
from kairos_core.ledger.ledger import Ledger, draft
from kairos_core.model import Address, PeerId

UNIX = 1_800_000_000.0
KEYRING = Keyring(new_token(Random(1).choice))
LANS = (Address("10.0.0.1", 7373), Address("10.0.0.2", 7373))
RELAYED = (Address("127.77.0.1", 40001), Address("127.77.0.2", 40002))
"""The relayed address of each node."""


class Pair:
    """Delivers the datagrams of both nodes over the paths that are open."""

    def __init__(self, *identities: Identity) -> None:
        self.now, self.is_direct, self.is_relayed = 0.0, False, True
        self.nodes = [
            Gossip(who, KEYRING, Ledger(KEYRING.network), Random(seed), self._finder(relayed))
            for seed, (who, relayed) in enumerate(zip(identities, reversed(RELAYED), strict=True))
        ]
        for node, lan in zip(self.nodes, LANS, strict=True):
            value = {"addresses": [str(lan)]}
            node.write(draft(node.identity.peer_id, PEERS, str(node.identity.peer_id), value), 0.0, UNIX)

    def _finder(self, relayed: Address):  # type: ignore[no-untyped-def]
        def find(_: PeerId) -> Address | None:
            return relayed if self.is_relayed else None

        return find

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while self.now < end:
            self._carry()
            self.now = min(max(min(node.next_timer() for node in self.nodes), self.now + 0.01), end)
            for node in self.nodes:
                node.handle_timer(self.now, UNIX + self.now)
        self._carry()

    def _carry(self) -> None:
        for _ in range(8):
            for at, node in enumerate(self.nodes):
                other = self.nodes[1 - at]
                for datagram, to in list(node.datagrams_to_send()):
                    if self.is_direct and to == LANS[1 - at]:
                        other.receive_datagram(datagram, LANS[at], self.now, UNIX + self.now)
                    elif self.is_relayed and to == RELAYED[1 - at]:
                        other.receive_datagram(datagram, RELAYED[at], self.now, UNIX + self.now)

    @property
    def paths(self) -> list[Address | None]:
        """Where each node reaches the other; None while it does not."""
        members = [next(iter(node.membership.members.values())) for node in self.nodes]
        return [member.address if member.alive else None for member in members]


@pytest.fixture
def pair(alice: Identity, bob: Identity) -> Pair:
    made = Pair(alice, bob)
    made.nodes[0].hail(RELAYED[1], UNIX)
    made.run(3)
    return made


BY_RELAY, DIRECT = [RELAYED[1], RELAYED[0]], [LANS[1], LANS[0]]


def test_two_nodes_keep_using_a_relay_while_no_direct_path_works(pair: Pair) -> None:
    assert pair.paths == BY_RELAY
    pair.run(30)
    assert pair.paths == BY_RELAY


def test_nodes_switch_from_a_relay_to_a_direct_path_within_seconds(pair: Pair) -> None:
    pair.is_direct = True
    pair.run(3)
    assert pair.paths == DIRECT
    for _ in range(30):
        pair.run(1)
        assert pair.paths == DIRECT


def test_a_relay_takes_over_from_a_broken_direct_path_before_the_peer_is_declared_dead(pair: Pair) -> None:
    pair.is_direct = True
    pair.run(3)
    pair.is_direct = False
    for _ in range(20):
        pair.run(0.5)
        assert None not in pair.paths
    assert pair.paths == BY_RELAY


def test_dead_peers_become_alive_again_when_the_relay_returns(pair: Pair) -> None:
    pair.is_relayed = False
    pair.run(20)
    assert pair.paths == [None, None]
    pair.is_relayed = True
    pair.run(5)
    assert pair.paths == BY_RELAY


def test_a_relayed_address_in_a_membership_entry_is_ignored(alice: Identity) -> None:
    entry = draft(alice.peer_id, PEERS, str(alice.peer_id), {"addresses": [str(RELAYED[0]), str(LANS[0])]})
    assert addresses_of(entry) == [LANS[0]]


def test_a_peer_that_connected_through_a_relay_is_probed_through_the_relay(alice: Identity, bob: Identity) -> None:
    node = Gossip(alice, KEYRING, Ledger(KEYRING.network), Random(1), lambda _: RELAYED[1])
    node.met(bob.peer_id, None, 0.0)
    assert node.membership.members[bob.peer_id].address is None
    node.handle_timer(0.0, UNIX)
    assert [to for _, to in node.datagrams_to_send()] == [RELAYED[1]]
