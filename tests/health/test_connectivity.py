"""Encoding and reporting of the peers that a node reaches through a relay or not at all."""

from hypothesis import given, settings
from hypothesis import strategies as st

from kairos_core.cluster.view import NodeEntry, View
from kairos_core.health.connectivity import MAX_NAMED, Connectivity, examine_reach
from kairos_core.health.situation import Situation
from kairos_core.model import PeerId

A, B, C, *MANY = (PeerId(bytes([number]) * 32) for number in range(30))
ITEMS = st.none() | st.integers() | st.text() | st.binary() | st.sampled_from([str(peer) for peer in MANY])


def test_a_node_publishes_only_its_unreachable_and_relayed_peers() -> None:
    direct = {"peer": str(A), "state": "idle", "path": "direct"}
    assert Connectivity.of_members([direct, {"peer": None, "state": "waiting"}]).encode() is None
    reach = Connectivity.of_members([direct, {"peer": str(B), "state": "waiting"}, {"peer": str(C), "path": "relay a"}])
    assert Connectivity.decode(reach.encode()) == Connectivity(frozenset((B,)), frozenset((C,)))
    assert len(Connectivity(frozenset(MANY)).encode()["unreached"]) == MAX_NAMED


@settings(max_examples=50, derandomize=True)
@given(ITEMS | st.dictionaries(st.sampled_from(["unreached", "relayed", "x"]), ITEMS | st.lists(ITEMS)))
def test_any_decoded_connectivity_report_survives_an_encoding_round_trip(content: object) -> None:
    reach = Connectivity.decode(content)
    assert Connectivity.decode(reach.encode()) == reach


def test_a_missing_tunnel_between_two_other_machines_is_reported() -> None:
    situation = Situation(View(A, nodes={B: NodeEntry(B, "b"), C: NodeEntry(C, "c")}))
    (finding,) = examine_reach(situation, {B: Connectivity(frozenset((A, C)))})
    assert (finding.message, finding.remedy) == ("b has no tunnel to c", "on b: kairos doctor")
    assert not list(
        examine_reach(situation, {A: Connectivity(frozenset((B,))), B: Connectivity(relayed=frozenset((C,)))})
    )
