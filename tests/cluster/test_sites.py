"""Masters are chosen from one site if machines have sites, and distant masters are reported."""

from dataclasses import replace

from kairos_app.health.etcd_latency import examine_distance
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import NodeEntry, Report, View
from kairos_core.model import PeerId, Role

PEERS = tuple(PeerId(bytes([n]) * 32) for n in range(1, 10))
SITES = {peer: "shop" if number % 3 else "ship" for number, peer in enumerate(PEERS)}  # 6 and 3
SHOP = {peer for peer, site in SITES.items() if site == "shop"}


def view(**changes: object) -> View:
    nodes = {peer: NodeEntry(peer, f"n{number}", site=SITES[peer]) for number, peer in enumerate(PEERS)}
    return replace(View(PEERS[0], nodes=nodes, alive=frozenset(PEERS)), **changes)


def without_sites() -> View:
    return view(nodes={peer: replace(node, site="") for peer, node in view().nodes.items()})


def test_all_masters_come_from_the_site_with_most_machines() -> None:
    for generation in range(1, 20):
        first, *_ = roles.initialisers(view(), generation)
        assert {first, *roles.first_ha(view(), first, 2, generation)} <= SHOP


def test_masters_are_chosen_by_hash_if_no_machine_has_a_site() -> None:
    for generation in range(1, 20):
        first, *others = roles.initialisers(without_sites(), generation)
        assert [first, *others] == roles.order(PEERS, generation)
        assert roles.first_ha(without_sites(), first, 2, generation) == tuple(others[:2])


def test_the_other_masters_are_chosen_from_the_site_of_a_forced_master() -> None:
    ship = next(peer for peer in PEERS if peer not in SHOP)
    forced = view(overrides={ship: Role.MASTER})
    assert roles.initialisers(forced, 1) == [ship]
    assert SHOP.isdisjoint(roles.first_ha(forced, ship, 2, 1))


def test_a_lost_master_is_replaced_from_its_own_site_if_possible() -> None:
    init, one, other, *rest = sorted(SHOP)
    decision = Decision("kairos-1", init, "", (one, other), 2)
    workers = {peer: Report(role="worker") for peer in PEERS if peer not in (init, one, other)}
    now = view(reports=workers, alive=frozenset(PEERS) - {other})
    assert set(roles.assignment(now, decision, {other})) - {one} <= set(rest)
    alone = replace(now, alive=now.alive - set(rest))
    assert SHOP.isdisjoint(set(roles.assignment(alone, decision, {other})) - {one})
    assert len(roles.assignment(alone, decision, {other})) == 2


def test_only_a_master_warns_about_high_latency_to_other_masters() -> None:
    me, near, far, worker = PEERS[:4]
    decision = Decision("kairos-1", me, "", (near, far), 2)
    trips = {near: 0.004, far: 0.12, worker: 0.3}
    (finding,) = examine_distance(view(), decision, trips)
    assert "n2 (120 ms)" in finding.message
    assert "n1" not in finding.message
    assert "n3" not in finding.message
    assert "p2p.site" in (finding.remedy or "")
    assert not [*examine_distance(view(me=worker), decision, trips)]
    assert not [*examine_distance(view(), None, trips)]
    assert not [*examine_distance(view(), decision, {near: 0.004})]
