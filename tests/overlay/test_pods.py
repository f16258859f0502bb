"""Assignment of pod networks to VPN peers, and parsing of the `pods` field."""

from __future__ import annotations

from ipaddress import ip_network
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core import PeerId, PodNetworks, Prefix
from kairos_sdk.overlay.local_pods import LocalPods
from kairos_sdk.overlay.pods import MAX_SHARES, PodClaim, PodPrefixes, assign_pods, halves, parse_pod_prefixes
from kairos_testing.networks import FakeNetworkHost, SharedLedger

A, B, C = (PeerId(bytes([number]) * 32) for number in (1, 2, 3))


def prefixes(*texts: str) -> tuple[Prefix, ...]:
    return tuple(map(ip_network, texts))


OURS = PodPrefixes(prefixes("10.42.0.0/24", "fd42:0:0:1::/64"), prefixes("10.42.0.0/16", "fd42::/56"))


def claim(peer: PeerId, *texts: str, is_alive: bool = True, denied: tuple[str, ...] = ()) -> PodClaim:
    return PodClaim(peer, prefixes(*texts), is_alive, frozenset(prefixes(*denied)))


def routed(*claims: PodClaim) -> dict[PeerId, tuple[Prefix, ...]]:
    return {peer: shares for peer, shares in assign_pods(OURS, claims).routes.items() if shares}


def test_packets_for_a_pod_are_routed_to_the_node_that_runs_it() -> None:
    found = routed(claim(A, "10.42.1.0/24", "fd42:0:0:2::/64"), claim(B, "10.42.2.0/24"))
    assert found == {A: prefixes("10.42.1.0/24", "fd42:0:0:2::/64"), B: prefixes("10.42.2.0/24")}


@pytest.mark.parametrize(
    "text",
    [
        *("0.0.0.0/0", "10.42.0.0/16", "10.42.0.0/23", "10.42.2.0/25", "10.42.3.7/32"),
        *("10.43.1.0/24", "192.168.1.0/24", "10.1.0.0/24", "fd42::/56", "fd43:0:0:1::/64", "::/0"),
        *("10.42.0.0/24", "fd42:0:0:1::/64"),  # our own
    ],
)
def test_a_pod_network_must_match_the_clusters_range_and_prefix_length(text: str) -> None:
    assignment = assign_pods(OURS, [claim(A, text)])
    assert not assignment.prefixes
    assert not any(assignment.standby.values())


def test_a_node_without_a_pod_network_routes_no_pod_traffic() -> None:
    assert not assign_pods(PodPrefixes(), [claim(A, "10.42.1.0/24")]).prefixes


def test_no_packets_are_routed_to_a_pod_network_that_two_live_nodes_claim() -> None:
    assignment = assign_pods(OURS, [claim(A, "10.42.1.0/24"), claim(B, "10.42.1.0/24", "10.42.2.0/24")])
    assert assignment.prefixes == set(prefixes("10.42.2.0/24"))
    assert assignment.standby == {A: prefixes("10.42.1.0/24"), B: prefixes("10.42.1.0/24")}


def test_a_published_pod_network_that_contradicts_flannel_is_ignored() -> None:
    attacker = claim(B, "10.42.1.0/24", "10.42.3.0/24", denied=("10.42.1.0/24", "10.42.3.0/24"))
    assert routed(claim(A, "10.42.1.0/24"), attacker) == {A: prefixes("10.42.1.0/24")}


def test_a_dead_node_keeps_its_pod_network_until_a_live_node_claims_it() -> None:
    gone = claim(A, "10.42.1.0/24", is_alive=False)
    assert routed(gone) == {A: prefixes("10.42.1.0/24")}
    assert routed(gone, claim(B, "10.42.1.0/24")) == {B: prefixes("10.42.1.0/24")}


def test_the_number_of_pod_networks_per_node_is_limited() -> None:
    many = claim(A, *(f"10.42.{number}.0/24" for number in range(1, 200)))
    assert len(routed(many)[A]) == MAX_SHARES


def test_a_pod_network_is_split_into_two_more_specific_routes() -> None:
    assert halves(prefixes("10.42.1.0/24")) == set(prefixes("10.42.1.0/25", "10.42.1.128/25"))


def test_pod_networks_survive_a_round_trip_through_the_ledger_entry() -> None:
    assert parse_pod_prefixes(OURS.document) == OURS
    assert OURS.document.keys() == {"own", "ranges"}
    alone = PodPrefixes(OURS.own, OURS.ranges, has_fallback=False)
    assert parse_pod_prefixes(alone.document) == alone
    assert parse_pod_prefixes({"own": ["10.42.1.0/24", "nonsense", "10.42.1.7/24"]}) == PodPrefixes(
        prefixes("10.42.1.0/24")
    )


_ANYTHING = st.recursive(
    st.none() | st.integers() | st.text() | st.binary(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
)


@given(st.one_of(_ANYTHING, st.fixed_dictionaries({"own": _ANYTHING, "ranges": _ANYTHING})))
def test_parsing_arbitrary_pod_networks_respects_the_limits_or_fails(value: Any) -> None:
    found = parse_pod_prefixes(value)
    assert found is None or max(len(found.own), len(found.ranges)) <= MAX_SHARES


def test_a_node_reuses_its_published_pod_networks_until_kubernetes_reports_new_ones(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    host = SharedLedger().host(1)
    host.publish("vpn", {"pods": OURS.document})
    local = LocalPods(host, "kairos0", lambda tunnel: "")
    assert (local.pods, local.may_route) == (OURS, True)
    monkeypatch.setattr(FakeNetworkHost, "pods", PodNetworks("eth0", ("10.42.1.0/24",), ("10.42.0.0/16",)))
    assert local.refresh(())
    assert not local.pods.own, "Kubernetes does not use this interface"
    host.publish("vpn", {"pods": {"own": 7}})
    assert not LocalPods(host, "kairos0", lambda tunnel: "").pods.own


def test_pod_traffic_stays_with_flannel_for_three_seconds(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 100.0
    monkeypatch.setattr("kairos_sdk.overlay.local_pods.time", SimpleNamespace(monotonic=lambda: now))
    monkeypatch.setattr(FakeNetworkHost, "pods", PodNetworks("kairos0", ("10.42.1.0/24",), ("10.42.0.0/16",)))
    local = LocalPods(SharedLedger().host(1), "kairos0", lambda tunnel: "")
    assert local.refresh(())
    now = 102.9
    assert not local.refresh(())
    assert not local.may_route
    now = 103.0
    assert local.may_route
