from ipaddress import IPv4Address, IPv4Network

from hypothesis import given
from hypothesis import strategies as st

from kairos_core.cluster.addresses.leases import (
    Claim,
    free_address,
    held_by,
    holders,
    read_claims,
    renewed,
    standings,
    without_guests,
)
from kairos_core.ledger.entry import Entry, pack
from kairos_core.model import PeerId

POOL = IPv4Network("10.1.0.0/29")
PEERS = [PeerId(bytes([n]) * 32) for n in range(1, 10)]
CLAIMS = st.builds(
    Claim,
    st.sampled_from([IPv4Address("10.1.0.1"), IPv4Address("10.1.0.2")]),
    st.sampled_from(PEERS[:4]),
    st.integers(0, 1),
    st.integers(0, 2),
)


@given(st.lists(CLAIMS, max_size=8), st.randoms())
def test_the_winner_of_an_ip_address_does_not_depend_on_claim_order(claims: list[Claim], random: object) -> None:
    before = holders(claims, POOL)
    random.shuffle(claims)
    assert holders(claims, POOL) == before


def test_the_lease_with_more_renewals_wins_a_disputed_ip_address() -> None:
    address = IPv4Address("10.1.0.3")
    assert holders([Claim(address, PEERS[0], 0, 5), Claim(address, PEERS[1], 0, 4)], POOL) == {address: PEERS[0]}


def test_an_address_pool_can_be_fully_leased_without_duplicates() -> None:
    held: dict[IPv4Address, PeerId] = {}
    for peer in PEERS[:6]:
        address = free_address(POOL, peer, held)
        assert address is not None
        assert address in POOL.hosts()
        held[address] = peer
    assert len(held) == 6
    assert free_address(POOL, PEERS[7], held) is None


def test_a_released_address_is_reused() -> None:
    held = dict.fromkeys(POOL.hosts(), PEERS[0])
    del held[IPv4Address("10.1.0.4")]
    assert free_address(POOL, PEERS[1], held) == IPv4Address("10.1.0.4")


def test_a_node_with_several_leases_uses_the_lowest_address() -> None:
    held = {IPv4Address("10.1.0.5"): PEERS[0], IPv4Address("10.1.0.2"): PEERS[0], IPv4Address("10.1.0.1"): PEERS[1]}
    assert held_by(PEERS[0], held) == IPv4Address("10.1.0.2")
    assert held_by(PEERS[2], held) is None


def test_malformed_address_lease_entries_are_ignored() -> None:
    good = Entry("leases", f"10.1.0.1/{PEERS[0]}", pack({"renewals": 1}), PEERS[0], 1)
    bad = [
        Entry("leases", f"not-an-address/{PEERS[0]}", pack({"renewals": 1}), PEERS[0], 1),
        Entry("leases", f"10.1.0.1/{PEERS[0]}", pack({"renewals": "x"}), PEERS[0], 1),
        Entry("leases", f"10.1.0.1/{PEERS[0]}", pack([]), PEERS[0], 1),
        Entry("peers", f"10.1.0.1/{PEERS[0]}", pack({"renewals": 1}), PEERS[0], 1),
    ]
    assert read_claims([*bad, good]) == [Claim(IPv4Address("10.1.0.1"), PEERS[0], 0, 1)]


def test_renewing_a_lease_increments_only_its_own_renewal_count() -> None:
    claim = Entry("leases", f"10.1.0.1/{PEERS[0]}", pack({"renewals": 3}), PEERS[0], 1)
    assert renewed(claim).content == {"renewals": 4}
    other = Entry("peers", str(PEERS[0]), pack({"name": "x"}), PEERS[0], 1)
    assert renewed(other) == other


def test_renewing_a_guests_address_lease_keeps_the_guest_name() -> None:
    entry = Entry("leases", f"10.1.0.1/{PEERS[0]}", pack({"renewals": 1, "guest": "phone"}), PEERS[0], 1)
    assert renewed(entry).content == {"renewals": 2, "guest": "phone"}
    (claim,) = read_claims([renewed(entry)])
    assert claim.guest == "phone"


def test_an_address_leased_for_a_guest_is_not_the_nodes_own_address() -> None:
    guest, own = IPv4Address("10.1.0.1"), IPv4Address("10.1.0.2")
    claims = [Claim(guest, PEERS[0], 0, 0, "phone"), Claim(own, PEERS[0], 0, 0), Claim(guest, PEERS[1], 0, 9)]
    assert without_guests({guest: PEERS[0], own: PEERS[0]}, claims) == {own: PEERS[0]}
    assert without_guests({guest: PEERS[1]}, claims) == {guest: PEERS[1]}


def test_a_master_wins_address_conflicts_only_within_its_own_cluster() -> None:
    address = IPv4Address("10.1.0.1")
    one, two, master, *others = (PeerId(bytes([number]) * 32) for number in range(5))
    rivals = [Claim(address, one, 0, 0), Claim(address, two, 0, 0)]
    lists = {master: [rivals[0].holding], **{peer: [rivals[1].holding] for peer in others}}
    assert holders(rivals, POOL, standings(rivals, lists, {master})) == {address: one}
    assert holders(rivals, POOL, standings(rivals, lists, {master}, is_within_cluster=False)) == {address: two}


def test_a_node_cannot_confirm_its_own_address_lease() -> None:
    address = IPv4Address("10.1.0.1")
    light, heavy = rivals = [Claim(address, PEERS[0], 0, 0), Claim(address, PEERS[1], 9, 9)]
    assert holders(rivals, POOL, standings(rivals, {light.peer: [light.holding]}, ())) == {address: heavy.peer}
    assert holders(rivals, POOL, standings(rivals, {}, (), bridges={heavy.peer})) == {address: light.peer}
