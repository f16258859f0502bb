import asyncio
import threading
import time
from collections.abc import Iterable
from contextlib import suppress

import pytest

from kairos_core.errors import StoreError
from kairos_core.gossip.republisher import Republisher
from kairos_core.interfaces import StoreBatch
from kairos_core.runtime import gossip_driver as driver_module
from kairos_core.runtime.clock import SystemClock
from kairos_core.runtime.plugin_hosts import read_topic
from kairos_testing.stores import MemoryStore
from tests.virtual_clock import virtual_clock


class FaultyStore(MemoryStore):
    """A store whose disk can be full (`error`), slow (`may_save`) or damaged at its first load."""

    def __init__(self, error: Exception | None = None, damage: StoreError | None = None) -> None:
        self.disk: dict[tuple[str, str], bytes] = {}
        super().__init__(self.disk)
        self.error, self.damage = error, damage
        self.tries = 0
        self.may_save = threading.Event()
        self.may_save.set()
        self.closed = False

    def load(self) -> Iterable[bytes]:
        damage, self.damage = self.damage, None
        if damage is not None:
            raise damage
        return super().load()

    def save(self, batch: StoreBatch) -> None:
        self.tries += 1
        assert self.may_save.wait(5)
        if self.error is not None:
            raise self.error
        super().save(batch)

    def close(self) -> None:
        self.closed = True


async def test_two_nodes_that_sync_hold_the_union_of_their_ledgers(world):
    one, two = await world.peer("one"), await world.peer("two")
    first, second = one.write("reports", {"role": "master"}), two.write("reports", {"role": "worker"})
    one.sessions.reconcile(two.address)
    await one.until(lambda: one.reads("reports", second) is not None)
    await two.until(lambda: two.reads("reports", first) is not None)
    assert one.driver.ledger.digest == two.driver.ledger.digest
    assert one.drops.keys() | two.drops.keys() <= {"replayed"}, "only the answer to a ping may come too late"


async def test_a_new_entry_is_forwarded_to_peers_that_its_author_cannot_reach(world):
    peers = [await world.peer(f"peer {number}") for number in range(3)]
    await world.meet(*peers)
    # The first and the third do not reach each other: it has to go through the second.
    ends = {peers[0].address, peers[2].address}
    world.network.is_cut = lambda source, destination: {source, destination} == ends
    key = peers[0].write("reports", {"role": "master"})
    for peer in peers[1:]:
        await peer.until(lambda peer=peer: peer.reads("reports", key) == {"role": "master"})


async def test_an_entry_too_large_for_a_datagram_still_reaches_the_peer(world):
    one, two = await world.peer("one"), await world.peer("two")
    await world.meet(one, two)
    key = one.write("reports", {"message": "x" * 10_000})
    await two.until(lambda: two.reads("reports", key) is not None)


@pytest.mark.parametrize("error", [StoreError("the disk is full"), RuntimeError("a mistake of the plugin")])
async def test_a_failed_save_is_reported_and_retried_with_all_its_entries(world, error):
    store = FaultyStore(error)
    peer = await world.peer("one", store)
    key = peer.write("reports", {"role": "master"})
    with pytest.raises(StoreError):
        await peer.driver.saved()
    other = peer.write("values", 1)
    await world.until(lambda: peer.driver.store_error)
    assert peer.reads("reports", key) == {"role": "master"}
    assert store.disk == {}
    store.error = None
    await peer.driver.saved()
    assert set(store.disk) == {("reports", key), ("values", other)}
    await world.until(lambda: peer.driver.store_error is None)


async def test_a_failed_save_is_repeated_every_five_seconds(world):
    store = FaultyStore(StoreError("the disk is full"))
    with virtual_clock():
        async with world.running("one", store) as peer:
            key = peer.write("values", 1)
            await asyncio.sleep(9.9)
            assert store.tries == 2
            store.error = None
            await asyncio.sleep(0.2)
            assert ("values", key) in store.disk
            assert peer.driver.store_error is None


async def test_waiting_for_the_ledger_to_be_saved_includes_a_save_in_progress(world):
    store = FaultyStore()
    peer = await world.peer("one", store)
    store.may_save.clear()
    key = peer.write("values", 1)
    await world.until(lambda: store.tries)
    waiting = asyncio.create_task(peer.driver.saved())
    await asyncio.sleep(0.01)
    assert not waiting.done()
    store.may_save.set()
    await waiting
    assert ("values", key) in store.disk


async def test_a_save_interrupted_by_shutdown_is_repeated(world):
    class FailingOnce(FaultyStore):
        def save(self, batch: StoreBatch) -> None:
            try:
                super().save(batch)
            finally:
                self.error = None

    store = FailingOnce()
    async with world.running("one", store) as peer:
        store.may_save.clear()
        key = peer.write("values", 1)
        await world.until(lambda: store.tries)
        store.error = StoreError("just this once")
        threading.Timer(0.02, store.may_save.set).start()
    assert ("values", key) in store.disk
    assert store.closed


async def test_a_restarted_node_loads_its_saved_entries(world):
    disk: dict[tuple[str, str], bytes] = {}
    async with world.running("one", MemoryStore(disk)) as peer:
        key = peer.write("values", "kept")
    async with world.running("one", MemoryStore(disk)) as peer:
        assert peer.reads("values", key) == "kept"


DAY = 24 * 3600.0


async def test_entries_that_expired_while_the_agent_was_stopped_are_deleted_from_disk(world, monkeypatch):
    disk: dict[tuple[str, str], bytes] = {}
    async with world.running("one", MemoryStore(disk)) as peer:
        old, again = peer.write("departures", "old"), ("reports", peer.write("reports", {"n": 1}))
    monkeypatch.setattr(driver_module, "HOUSEKEEPING", 0.01)
    later = SystemClock(lambda: time.time() + 2 * DAY)
    async with world.running("one", MemoryStore(disk), clock=later) as peer:
        assert peer.reads("departures", old) is None
        peer.write("reports", {"n": 2})  # the new entry must not be deleted with the expired one
        await world.until(lambda: ("departures", old) not in disk)
    assert set(disk) == {again}
    async with world.running("one", MemoryStore(disk), clock=later) as peer:
        assert peer.reads(*again) == {"n": 2}


async def test_entries_expired_by_a_wrong_clock_are_restored_after_the_time_is_corrected(world):
    disk: dict[tuple[str, str], bytes] = {}
    async with world.running("one", MemoryStore(disk)) as peer:
        key = peer.write("departures", "kept")
    wrong = SystemClock(lambda: time.time() + 2 * DAY)
    async with world.running("one", MemoryStore(disk), clock=wrong) as peer:
        assert peer.reads("departures", key) is None
        others = [await world.peer(name) for name in ("two", "three")]
        await world.meet(peer, *others)
        await peer.until(lambda: peer.reads("departures", key) == "kept")
        await others[0].until(lambda: others[0].reads("departures", key) == "kept")


@pytest.mark.parametrize("bucket", ["assignments", "clusters", "secrets"])
async def test_a_master_signs_the_expired_entries_again_that_its_cluster_needs_to_start(world, bucket):
    disk: dict[tuple[str, str], bytes] = {}
    async with world.running("one", MemoryStore(disk)) as peer:
        key = peer.write(bucket, "needed")
    later = SystemClock(lambda: time.time() + 2 * DAY)
    async with world.running("one", MemoryStore(disk), clock=later) as peer:
        assert peer.reads(bucket, key) == "needed"


async def test_a_value_reaches_new_nodes_after_its_author_is_gone(world, monkeypatch):
    disk: dict[tuple[str, str], bytes] = {}
    async with world.running("author") as author, world.running("one", MemoryStore(disk)) as peer:
        await world.meet(author, peer)
        author.driver.publish("values", "site", "north")
        author.driver.publish("values", "gone", 1)
        author.driver.publish("values", "gone", None)
        key = author.write("clusters", "a trace")
        await peer.until(lambda: peer.reads("clusters", key) is not None)
    monkeypatch.setattr(driver_module, "HOUSEKEEPING", 0.01)
    later = SystemClock(lambda: time.time() + 100 * DAY)
    async with world.running("one", MemoryStore(disk), clock=later) as peer:
        peer.driver.replica.carrier = Republisher(peer.driver.ledger, peer.id)
        assert (peer.reads("values", "site"), peer.reads("clusters", key)) == ("north", None)
        await world.until(lambda: ("clusters", key) not in disk)
        new = await world.peer("new", clock=SystemClock(lambda: time.time() + 100 * DAY))
        await world.meet(peer, new)
        await new.until(lambda: new.reads("values", "site") == "north")
        assert new.driver.ledger.archive.get("values", "gone").is_deleted
    assert ("values", "site") in disk


async def test_a_write_made_with_a_slow_clock_wins_after_time_synchronization(world):
    others = [await world.peer(name) for name in ("two", "three")]
    await world.meet(*others)
    others[0].driver.publish("values", "site", "north")
    peer = await world.peer("one", clock=SystemClock(lambda: time.time() - 100 * DAY))
    peer.driver.publish("values", "site", "south")
    await world.meet(peer, *others)
    await others[1].until(lambda: others[1].reads("values", "site") == "south")
    assert peer.reads("values", "site") == "south"


async def test_a_damaged_ledger_store_is_recreated_and_reported(world):
    store = FaultyStore(damage=StoreError("the ledger is damaged and was set aside"))
    peer = await world.peer("one", store)
    peer.write("values", 1)
    await peer.driver.saved()
    assert peer.driver.store_damage == "the ledger is damaged and was set aside"


async def test_corrupted_saved_entries_are_reported_and_restored_from_peers(world):
    store = FaultyStore()
    async with world.running("one", store) as one:
        for number in range(20):
            one.driver.publish("values", f"key {number}", number)
        two = await world.peer("two")
        await world.meet(one, two)
        await two.until(lambda: two.reads("values", "key 19") == 19)
    places = [("values", f"key {number}") for number in range(15)]
    for number, place in enumerate(places):
        raw = bytearray(store.disk[place])
        raw[(number + 1) * len(raw) // 16] ^= 4
        store.disk[place] = bytes(raw)
    async with world.running("one", store) as one:
        assert f"15 of {len(store.disk) + 15} entries of the saved ledger are damaged" in one.driver.store_damage
        assert one.drops == {}, "no member is to blame"
        assert not store.disk.keys() & set(places)
        await world.meet(one, two)
        await one.until(lambda: [one.reads(*place) for place in places] == list(range(15)))
        await one.driver.saved()
    async with world.running("one", store) as one:
        assert one.driver.store_damage is None
        assert [one.reads(*place) for place in places] == list(range(15))


async def test_a_member_without_an_address_causes_no_busy_loop(world):
    one, two = await world.peer("one"), await world.peer("two")
    two.write("peers", {"addresses": [], "name": "nowhere"})
    three = await world.peer("three")
    await world.meet(one, two)
    three.sessions.reconcile(one.address)
    await three.until(lambda: three.reads("peers", str(two.id)) is not None)
    two.driver.gossip.membership.forget(one.id)
    began = time.thread_time()
    for _ in range(100):
        await asyncio.sleep(0)
    assert time.thread_time() - began < 1, "seconds of CPU time"


async def test_the_timer_task_can_be_cancelled_while_a_change_is_pending(world):
    peer = await world.peer("one")
    timers = asyncio.create_task(peer.driver._run_timers())
    await asyncio.sleep(0.01)
    peer.write("values", 1)
    timers.cancel()
    done, _ = await asyncio.wait([timers], timeout=1)
    timers.cancel()
    assert done


async def test_a_watcher_sees_each_change_and_deletion(world):
    peer = await world.peer("one")
    seen = []

    async def watch() -> None:
        async for entry in peer.driver.watch():
            seen.append(entry.content)

    watching = asyncio.create_task(watch())
    await asyncio.sleep(0)
    for value in (1, 2, None):
        peer.write("values", value)
    await world.until(lambda: len(seen) == 3)
    watching.cancel()
    with suppress(asyncio.CancelledError):
        await watching
    assert seen == [1, 2, None]
    assert not peer.driver._queues


async def test_writing_an_unchanged_value_changes_nothing(world):
    peer = await world.peer("one")
    assert peer.driver.publish("values", "k", [1]) is True
    digest = peer.driver.ledger.digest
    assert peer.driver.publish("values", "k", [1]) is False
    assert peer.driver.publish("values", "absent", None) is False
    assert peer.driver.ledger.digest == digest
    with pytest.raises(ValueError, match="only the node whose ID is in the key"):
        peer.driver.publish("reports", "12D3KooWother", {})


@pytest.mark.parametrize("turns", range(3))
async def test_cancelling_a_node_works_even_while_a_timer_is_being_rescheduled(world, turns):
    peer = await world.peer("one")
    await asyncio.sleep(0.001)
    peer.write("values", 1)  # sets the timer; the cancellation follows `turns` loop iterations later
    for _ in range(turns):
        await asyncio.sleep(0)
    peer.task.cancel()
    done, _ = await asyncio.wait({peer.task}, timeout=30)
    assert done


async def test_reading_related_entries_does_not_scan_the_whole_ledger(world, monkeypatch):
    """Networks read their topics at each ledger change, so with a scan, setting n values would take n * n steps."""
    one = await world.peer("one")
    one.write("reports", {"role": "master"})
    one.driver.publish("values", "site", "north")
    with monkeypatch.context() as patched:
        patched.setattr(one.driver.ledger, "standing", lambda: pytest.fail("the whole ledger is read"))
        assert read_topic(one.driver, "reports") == {one.id: {"role": "master"}}


async def test_change_notifications_for_a_slow_reader_are_batched_unless_urgent(world, monkeypatch):
    monkeypatch.setattr(driver_module, "SMALL_NETWORK", -1)
    peer = await world.peer("one")
    seen = {True: [], False: []}

    async def read(urgent):
        async for _ in peer.driver.changes(urgent=urgent):
            entry = peer.driver.get("values", "count")
            seen[urgent].append(entry and entry.content)
            busy_until = time.thread_time() + 0.01
            while time.thread_time() < busy_until:
                pass

    readers = [asyncio.create_task(read(urgent)) for urgent in seen]
    for count in range(10):
        peer.driver.publish("values", "count", count)
        await asyncio.sleep(0.001)
    await world.until(lambda: all(values[-1] == 9 for values in seen.values()))
    for reader in readers:
        reader.cancel()
    assert len(seen[False]) < len(seen[True])
