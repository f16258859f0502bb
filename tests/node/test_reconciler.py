"""Save before publish, as values: what each `Ready` holds while a save is slow, fails or succeeds."""

from random import Random

import pytest

from kairos_core.cluster.actions import Spec
from kairos_core.cluster.durable_state import DurableState, Leaving
from kairos_core.cluster.election.rounds import Rules
from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.gossip.state_machine import Gossip
from kairos_core.ledger.buckets import PREPARES
from kairos_core.ledger.ledger import Ledger
from kairos_core.model import Attachment
from kairos_core.node.network_time import NetworkTime
from kairos_core.node.ready import Ready
from kairos_core.node.reconciler import Observation, Sources
from kairos_core.node.replica import Replica
from kairos_core.node.state_machine import PureNode
from kairos_core.trust.signed_orders import OrderBook
from kairos_testing.transports import token_for_test

BLANK = DurableState("inc")


def step(node: PureNode) -> Ready:
    node.reconciler.step(Observation())
    return node.replica.ready()


@pytest.fixture
def node() -> PureNode:
    """A node that may decide alone, and whose next step opens a round."""
    keyring = Keyring(token_for_test())
    gossip = Gossip(Identity(bytes(32)), keyring, Ledger(keyring.network), Random(1))
    replica = Replica(gossip, NetworkTime())
    replica.tick(0.0, 1.8e9)
    rules = Rules("kairos", incarnation="inc", quorum=1, nodes_to_start=1, expected=1)
    book = OrderBook(replica.me, keyring.network, token_key=replica.me)
    node = PureNode(replica, Spec("edge-1", rules), BLANK, Sources(Random(2)), book)
    node.start()
    now = step(node).actions.wake_at
    replica.tick(now, 1.8e9 + now)
    return node


def test_an_election_round_is_published_only_after_it_is_saved(node: PureNode) -> None:
    first = step(node)
    assert first == Ready(durable=first.durable)
    assert node.reconciler.actions.local.durable == BLANK
    node.reconciler.saved()
    second = node.replica.ready()
    assert PREPARES in {entry.bucket for entry in second.changes}
    assert second.actions.local.durable == first.durable != BLANK


def test_the_controller_pauses_during_a_slow_save_while_the_ledger_continues(node: PureNode) -> None:
    step(node)
    assert step(node) == Ready()
    node.replica.publish("values", "site", "north")
    assert list(node.replica.ready().entries) == [("values", "site")]
    with pytest.raises(RuntimeError, match="another save of the node's state"):
        node.reconciler.leave(Leaving.ORDERLY)


def test_a_failed_state_save_publishes_nothing_and_is_retried(node: PureNode) -> None:
    wanted = step(node).durable
    node.reconciler.save_failed()
    assert node.replica.ready() == Ready()
    assert step(node).durable == wanted != BLANK


def test_a_running_node_goes_on_while_its_uptime_cannot_be_saved(node: PureNode) -> None:
    def step_at(now):
        node.replica.tick(now, 1.8e9 + now)
        node.reconciler.step(Observation(Attachment("eth0", "192.168.1.7")))
        return node.replica.ready()

    for _ in range(10):  # the election, and the start of the cluster
        if step_at(10.0).durable:
            node.reconciler.saved()
    assert step_at(4010.0).durable.uptime.seconds == 4000
    node.reconciler.save_failed()
    assert step_at(4015.0).actions.plan is not None
    assert step_at(5010.0).durable.uptime.seconds == 5000


def test_a_machine_pending_approval_creates_no_cluster(node: PureNode) -> None:
    node.replica.is_admitted = False
    assert step(node) == Ready()
