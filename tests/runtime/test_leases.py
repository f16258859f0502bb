"""Which node keeps a disputed VPN address, and what happens to the address of an offline machine."""

import asyncio
import time
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from ipaddress import IPv4Network

import pytest

from kairos_core.cluster.addresses import leases as addresses
from kairos_core.crypto.keyring import Keyring
from kairos_core.errors import AddressTakenError, NetworkError
from kairos_core.gossip.wire import Life
from kairos_core.ledger.buckets import HOLDERS, LEASES, PEERS
from kairos_core.ledger.entry import LEASE
from kairos_core.runtime import leases as leases_module
from kairos_core.runtime import network_host
from kairos_core.runtime.leases import Leases
from kairos_core.runtime.network_host import NodeNetworkHost
from kairos_core.runtime.plugin_hosts import NodeCallbacks
from kairos_testing.transports import token_for_test

POOL = IPv4Network("10.1.0.0/30")
FIRST, SECOND = POOL.hosts()


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr(network_host, "INTRODUCTION", 0.01)
    monkeypatch.setattr(network_host, "LEASE_PAUSE", 0.01)
    monkeypatch.setattr(leases_module, "SETTLE", 0.0)
    monkeypatch.setattr(leases_module, "UPDATE_PAUSE", 0.002)


@dataclass
class Member:
    peer: object
    leases: Leases
    host: NodeNetworkHost

    @property
    def id(self):
        return self.peer.id

    def holder(self, address):
        return self.leases.holders().get(address)

    def boast(self, address):
        """Claim an address with nearly the greatest weight."""
        self.peer.driver.publish(LEASES, f"{address}/{self.id}", {"renewals": 2**62}, epoch=2**31)


class Site:
    """Starts members. Each start has an empty ledger, as after a day off, and the member's former state directory."""

    def __init__(self, world, directory):
        self.world, self._directory = world, directory
        self.masters, self.revoked = set(), set()

    @asynccontextmanager
    async def member(self, name, *others, is_bridge=False):
        state = self._directory / name
        state.mkdir(exist_ok=True)
        async with self.world.running(name) as peer:
            peer.write(PEERS, {"kind": "operator" if is_bridge else "node", "network_id": "kairos"})
            leases = Leases(
                peer.driver,
                state / "holders",
                is_bridge=is_bridge,
                masters=lambda: self.masters,
                revoked=lambda: self.revoked,
            )
            leases.pool = POOL
            host = NodeNetworkHost(peer.driver, Keyring(token_for_test()), state, NodeCallbacks(leases=leases))
            member, task = Member(peer, leases, host), asyncio.create_task(leases.run())
            try:
                await self.meet(member, *others)
                yield member
            finally:
                task.cancel()
                with suppress(asyncio.CancelledError):
                    await task

    async def meet(self, *members):
        await self.world.meet(*(each.peer for each in members))
        await self.world.until(lambda: len({each.peer.driver.ledger.digest for each in members}) == 1)

    async def remembered(self, name, member, address):
        """Wait until the member with this name has saved that another holds an address."""
        file, raw = (
            self._directory / name / "holders",
            addresses.encode_holdings([addresses.Holding(address, member.id)]),
        )
        await self.world.until(lambda: file.exists() and raw in file.read_bytes())

    async def leave_absent(self, address):
        """Let `witness` see `absent` at an address, and stop both. Return the id of `absent`."""
        async with self.member("witness") as witness, self.member("absent", witness) as absent:
            await absent.host.lease(POOL, address)
            await self.remembered("witness", absent, address)
            return absent.id


@pytest.fixture
def site(world, tmp_path):
    return Site(world, tmp_path)


def by_weight(member, address):
    """Return the holder by weight alone, as without any witness."""
    return addresses.holders(member.leases.claims(), POOL)[address]


async def test_an_address_confirmed_by_peers_is_kept_against_a_lease_with_more_renewals(site):
    async with site.member("witness") as witness, site.member("holder", witness) as holder:
        await holder.host.lease(POOL, FIRST)
        await site.remembered("witness", holder, FIRST)
        await site.remembered("holder", holder, FIRST)
        guard = asyncio.create_task(holder.host.guard())
        async with site.member("rival", witness, holder) as rival:
            rival.boast(FIRST)
            await site.world.until(lambda: len(holder.leases.claims()) == 2 and rival.holder(FIRST) == holder.id)
            async with site.member("late", witness, holder, rival) as late:
                assert {each.holder(FIRST) for each in (witness, holder, late)} == {holder.id}
                await site.world.until(lambda: by_weight(late, FIRST) == holder.id)
        assert not guard.done()
        guard.cancel()


@pytest.mark.parametrize("guest", ["", "phone"])
async def test_a_lease_in_a_new_subnet_ends_the_one_in_the_former_subnet(site, guest):
    async with site.member("node") as node:
        node.peer.driver.publish(LEASES, f"10.0.0.9/{node.id}", {"renewals": 3, "guest": guest})
        node.peer.driver.publish(LEASES, f"10.0.0.8/{node.id}", {"renewals": 3, "guest": "router"})
        address = await node.host.lease(POOL, guest=guest)
        assert set(map(str, node.leases.holders())) == {str(address), "10.0.0.8"}


async def test_a_node_leaves_an_address_that_has_become_the_last_of_a_smaller_subnet(site):
    async with site.member("node") as node:
        node.peer.driver.publish(LEASES, f"{POOL[-1]}/{node.id}", {"renewals": 3})
        assert await node.host.lease(POOL) != POOL[-1]
        assert POOL[-1] not in node.leases.holders()


async def test_a_master_keeps_its_ip_address_against_any_competing_lease(site):
    async with site.member("master") as master, site.member("rival") as rival, site.member("friend", rival) as friend:
        site.masters.add(master.id)
        await master.host.lease(POOL, FIRST)
        rival.boast(FIRST)
        await site.remembered("friend", rival, FIRST)
        await site.meet(master, rival, friend)
        await site.world.until(lambda: master.peer.reads(HOLDERS, str(friend.id)))
        assert {each.holder(FIRST) for each in (master, rival, friend)} == {master.id}


async def test_merged_partitions_agree_on_one_holder_of_a_disputed_address(site, monkeypatch):
    monkeypatch.setattr(leases_module, "GRACE", 0.05)
    async with (
        site.member("a") as a,
        site.member("near-a", a) as near_a,
        site.member("b") as b,
        site.member("near-b", b) as near_b,
    ):
        for holder, witness in ((a, "near-a"), (b, "near-b")):
            await holder.host.lease(POOL, FIRST)
            await site.remembered(witness, holder, FIRST)

        async def move_when_lost(member):
            await member.host.guard()
            await member.host.lease(POOL)

        tasks = [asyncio.create_task(move_when_lost(each)) for each in (a, b)]
        everyone = (a, near_a, b, near_b)
        await site.meet(*everyone)
        await site.world.until(
            lambda: all(len(each.leases.holders()) == len(each.leases.claims()) == 2 for each in everyone)
        )
        assert len({each.holder(FIRST) for each in everyone}) == 1
        await site.world.until(lambda: not list(a.peer.driver.entries(HOLDERS)))
        for task in tasks:
            task.cancel()


async def test_a_newcomer_avoids_the_address_of_a_machine_whose_lease_has_expired(site):
    async with site.member("new") as new:
        preferred = addresses.free_address(POOL, new.id, {})
    absent = await site.leave_absent(preferred)
    async with site.member("witness") as witness, site.member("new", witness) as new:
        await site.world.until(lambda: new.leases.reserved(POOL) == {preferred: absent})
        assert await new.host.lease(POOL) != preferred
        [finding] = new.leases.examine()
        assert "2 of the 2 VPN addresses in 10.1.0.0/30 are taken (1 reserved" in finding.message
        async with site.member("absent", witness, new) as back:
            assert await back.host.lease(POOL) == preferred


async def test_a_peer_reserves_the_address_of_a_node_whose_lease_expires(site, monkeypatch):
    async with site.member("witness") as witness:
        async with site.member("absent", witness) as absent:
            await absent.host.lease(POOL, FIRST)
            await site.remembered("witness", absent, FIRST)
        monkeypatch.setattr(witness.peer.driver.clock, "now", lambda: time.time() + 21 * LEASE)
        witness.peer.driver.wake()
        await site.world.until(lambda: witness.peer.reads(HOLDERS, str(witness.id)))
        assert (witness.leases.holders(), witness.leases.reserved(POOL)) == ({}, {FIRST: absent.id})


async def test_a_returning_machine_regains_its_reserved_address_from_another_node(site):
    await site.leave_absent(FIRST)
    async with site.member("witness") as witness, site.member("old", witness) as old:
        old.boast(FIRST)
        await site.remembered("witness", old, FIRST)
        async with site.member("absent", witness, old) as back:
            assert await back.host.lease(POOL) == FIRST
            await site.world.until(lambda: by_weight(old, FIRST) == back.id)


async def test_kairos_bridge_and_guests_cannot_take_the_address_of_an_offline_node(site):
    absent = await site.leave_absent(FIRST)
    async with site.member("witness") as witness, site.member("bridge", witness, is_bridge=True) as bridge:
        await site.world.until(lambda: bridge.leases.reserved(POOL))
        with pytest.raises(
            AddressTakenError, match=f"reserved for the offline node {absent}. Choose another --address"
        ):
            await bridge.host.lease(POOL, FIRST)
        with pytest.raises(AddressTakenError, match="is reserved"):
            await witness.host.lease(POOL, FIRST, guest="phone")
        assert await witness.host.lease(POOL, FIRST) == FIRST


async def test_an_address_is_released_when_its_machine_is_revoked(site):
    absent = await site.leave_absent(FIRST)
    async with site.member("witness") as witness:
        await site.world.until(lambda: witness.peer.reads(HOLDERS, str(witness.id)))
        site.revoked.add(absent)
        witness.peer.driver.wake()
        await site.world.until(lambda: not witness.peer.reads(HOLDERS, str(witness.id)))
        assert witness.leases.reserved(POOL) == {}


async def test_an_address_is_released_when_its_machine_leaves(site, tmp_path):
    async with site.member("witness") as witness, site.member("leaver", witness) as leaver:
        await leaver.host.lease(POOL, FIRST)
        await site.remembered("witness", leaver, FIRST)
        leaver.peer.driver.retire()
        await site.world.until(lambda: not (tmp_path / "witness/holders").read_bytes())
        assert witness.leases.reserved(POOL) == {}


async def test_a_full_pool_reuses_reserved_addresses_except_those_of_masters(site):
    absent = await site.leave_absent(FIRST)
    async with site.member("witness") as witness:
        await witness.host.lease(POOL)
        async with site.member("new", witness) as new:
            await site.world.until(lambda: new.leases.reserved(POOL))
            site.masters.add(absent)
            with pytest.raises(NetworkError, match=r"are taken. To add more, set p2p.vpn.subnet to 10.1.0.0/29"):
                await new.host.lease(POOL)
            site.masters.clear()
            assert await new.host.lease(POOL) == FIRST
            await site.world.until(lambda: witness.holder(FIRST) and not witness.peer.reads(HOLDERS, str(witness.id)))
            async with site.member("absent", witness, new) as back:
                with pytest.raises(NetworkError, match="are taken"):
                    await back.host.lease(POOL)


async def test_the_address_of_a_killed_kairos_bridge_is_not_reserved(site):
    async with site.member("witness") as witness:
        await witness.host.lease(POOL, FIRST)
        async with site.member("bridge", witness, is_bridge=True) as bridge:
            assert await bridge.host.lease(POOL) == SECOND
            await site.world.until(lambda: witness.holder(SECOND))
            with pytest.raises(NetworkError, match="are taken"):
                await witness.host.lease(POOL, guest="phone")
        witness.peer.driver.gossip.membership.members[bridge.id].life = Life.DEAD  # detecting it takes seconds
        assert await witness.host.lease(POOL, guest="phone") == SECOND
    async with site.member("witness") as witness:
        assert bridge.id not in witness.leases.reserved(POOL).values()


@pytest.mark.parametrize("value", [5, {}, {"holders": "text"}, {"holders": b"short"}])
async def test_a_malformed_list_of_address_holders_is_ignored(site, value):
    async with site.member("one") as one:
        one.peer.write(HOLDERS, value)
        assert one.leases.reserved(POOL) == {}


async def test_a_node_not_chosen_to_confirm_leases_reports_only_lasting_address_conflicts(site, monkeypatch):
    monkeypatch.setattr(leases_module, "WITNESSES", 0)
    async with site.member("witness") as witness, site.member("holder", witness) as holder:
        await holder.host.lease(POOL, FIRST)
        await site.remembered("witness", holder, FIRST)
        async with site.member("rival", witness, holder) as rival:
            rival.boast(FIRST)
            await site.world.until(lambda: FIRST in witness.leases._in_grace)
            assert witness.peer.reads(HOLDERS, str(witness.id)) is None
            monkeypatch.setattr(leases_module, "LASTING_DISPUTE", 0.0)
            await site.world.until(lambda: witness.peer.reads(HOLDERS, str(witness.id)))


async def test_a_machine_that_has_missed_its_configured_address_takes_it_once_its_holder_is_gone(site):
    async with site.member("old") as old, site.member("new", old) as new:
        await old.host.lease(POOL, FIRST)
        await site.meet(old, new)
        with pytest.raises(NetworkError, match="is held by"):
            await new.host.lease(POOL, FIRST)
        assert await new.host.lease(POOL) == SECOND
        assert (new.host.missed_address, new.host.must_move) == (FIRST, False)

        old.host.release(POOL, "")
        await site.world.until(lambda: new.host.must_move)
        assert await new.host.lease(POOL, FIRST) == FIRST
