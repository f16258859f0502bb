"""Drives the pure node's replica: feeds it datagrams and timers, sends its datagrams and saves its ledger.

Everything runs in the thread of the event loop, but the ledger store: that has a thread of its own.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any, Protocol

from kairos_core.errors import StoreError
from kairos_core.gossip.state_machine import Gossip
from kairos_core.interfaces import LedgerStore, StoreBatch, Transport
from kairos_core.ledger.entry import Entry
from kairos_core.model import Address, PeerId
from kairos_core.node.dialer import Dial
from kairos_core.node.ready import Ready
from kairos_core.node.replica import HOUSEKEEPING, Replica
from kairos_core.runtime.clock import SystemClock

logger = logging.getLogger(__name__)

SAVE_AGAIN = 5.0
"""Seconds until a failed save (a full disk) is tried again; unsaved entries stay in memory."""

REST, MAX_REST = 20, 3.0
"""After handling a change, a reader rests for REST times the CPU time that it took plus the event loop's lag, MAX_REST
seconds at most. So an overloaded node spends its time on gossip and the election, and readers catch up in one run."""


class Streams(Protocol):
    """The part of the sessions that the driver uses."""

    def dial(self, dial: Dial) -> None: ...

    def hang_up(self, but: Collection[PeerId]) -> None: ...


class GossipDriver:
    """Drives the gossip of one node. `changes` wakes readers; `publish` writes entries."""

    def __init__(
        self,
        gossip: Gossip,
        transport: Transport,
        store: LedgerStore | None,
        clock: SystemClock,
        *,
        carries: bool = False,
    ) -> None:
        """A node that will stay `carries` the entries of absent authors."""
        self.gossip, self.ledger, self.clock = gossip, gossip.ledger, clock
        self.replica = Replica(gossip, clock, carries=carries)
        self.me, self.screen = self.replica.me, self.replica.screen
        self.store_error: str | None = None
        self.store_damage: str | None = None  # the entries of the saved ledger that were lost at the start
        self.introduced, self.admitted = asyncio.Event(), asyncio.Event()
        self.admitted.set()  # cleared while this machine waits at the door
        self._streams: Streams | None = None
        self._early: list[Dial] = []  # asked for before `run`
        self._transport, self._store = transport, store
        self._thread = ThreadPoolExecutor(1, "ledger-store")
        self._unsaved: dict[tuple[str, str], bytes | None] = {}
        self._saving = asyncio.Lock()
        self._dirty, self._timer = asyncio.Event(), asyncio.Event()
        self._listeners: set[asyncio.Event] = set()
        self._timer_due = 0.0
        self._lag = 0.0  # seconds by which timers have recently been late
        self._queues: set[asyncio.Queue[Entry]] = set()
        self.tick()

    def tick(self) -> None:
        """Tell the node the time. Each input to any of its parts begins with this, and ends with `flush`."""
        self.replica.tick(time.monotonic(), self.clock.now())

    # -- reading and writing ------------------------------------------------------------------------------------

    def entries(self, bucket: str | None = None) -> Iterable[Entry]:
        """Yield the entries that readers see now: all, or those of one bucket."""
        self.tick()
        return self.replica.entries(bucket)

    def get(self, bucket: str, key: str) -> Entry | None:
        """Return the entry that readers see under a key."""
        self.tick()
        return self.replica.get(bucket, key)

    def publish(self, bucket: str, key: str, value: Any, *, epoch: int = 0) -> bool:
        """Write an entry of this node, unless the ledger has its value already. None deletes it.

        Raises ValueError when the bucket's policy or a limit forbids it.
        """
        self.tick()
        is_new = self.replica.publish(bucket, key, value, epoch=epoch)
        if is_new:
            self.flush()
        return is_new

    def republish(self) -> None:
        """Publish this node's own entries again where another machine with its identity has changed them."""
        self.tick()
        self.replica.republish()
        self.flush()

    def retire(self) -> None:
        """Delete this node's own entries, since it leaves."""
        self.tick()
        self.replica.retire()
        self.flush()

    # -- bytes from and to peers --------------------------------------------------------------------------------

    def receive(self, data: bytes, source: Address) -> None:
        """Take a datagram from the transport."""
        self.tick()
        self.replica.receive_datagram(data, source)
        self.flush()

    def hail(self, address: Address) -> None:
        """Introduce this node by a datagram to the node at an address."""
        self.tick()
        self.replica.hail(address)
        self.flush()

    def is_shunned(self, peer: PeerId) -> bool:
        """Say whether a peer gets no stream now, since it is revoked or has sent forged entries."""
        return self.gossip.is_shunned(peer, time.monotonic())

    def flush(self) -> Ready:
        """Carry out the node's `Ready`, and return it: saves and actions that an input causes are its caller's."""
        ready = self.replica.ready()
        if ready.entries:
            self._unsaved.update(ready.entries)
            self._dirty.set()
        self._send(ready)
        self._tell(ready)
        if self.replica.next_timer() < self._timer_due:
            self._timer.set()
        return ready

    def _send(self, ready: Ready) -> None:
        for datagram, destination in ready.datagrams:
            self._transport.send(datagram, destination)
        if self._streams is None:
            self._early += ready.dials
            return
        if ready.hang_up_but is not None:
            self._streams.hang_up(ready.hang_up_but)
        for dial in ready.dials:
            self._streams.dial(dial)

    def _tell(self, ready: Ready) -> None:
        for entry in ready.changes:
            for queue in self._queues:
                if not queue.full():  # a watcher that does not read loses changes, and does not fill our memory
                    queue.put_nowait(entry)
        if self.replica.is_introduced:
            self.introduced.set()
        (self.admitted.set if self.replica.is_admitted else self.admitted.clear)()
        if ready.is_changed:
            self.wake()
        for level, line in ready.log:
            logger.log(level.value, "%s", line)

    # -- waiting for changes --------------------------------------------------------------------------------------

    def wake(self) -> None:
        """Wake all tasks that wait for changes."""
        for listener in self._listeners:
            listener.set()

    async def changes(self, *, urgent: bool = False) -> AsyncIterator[None]:
        """Yield immediately, and then whenever something may have changed; changes in between are merged into one.

        A reader that is not `urgent` rests between two changes (see REST).
        """
        with self._listening() as listener:
            while True:
                listener.clear()
                began = time.thread_time()
                yield
                rest_until = time.monotonic() + min(MAX_REST, REST * (time.thread_time() - began + self._lag))
                await listener.wait()
                if not urgent and (rest := rest_until - time.monotonic()) > 0.0:
                    await asyncio.sleep(rest)

    async def until(self, next_timer: Callable[[], float]) -> None:
        """Wait for a timer of the node, which each change may move; for one turn of the event loop at least."""
        await asyncio.sleep(0)
        with self._listening() as listener:
            while (delay := next_timer() - time.monotonic()) > 0.0:
                listener.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(max(delay, 0.001)):
                        await listener.wait()

    @contextmanager
    def _listening(self) -> Iterator[asyncio.Event]:
        listener = asyncio.Event()
        self._listeners.add(listener)
        try:
            yield listener
        finally:
            self._listeners.discard(listener)

    async def watch(self) -> AsyncIterator[Entry]:
        """Yield each entry that changes from now on."""
        queue: asyncio.Queue[Entry] = asyncio.Queue(maxsize=10_000)
        self._queues.add(queue)
        try:
            while True:
                yield await queue.get()
        finally:
            self._queues.discard(queue)

    # -- tasks ----------------------------------------------------------------------------------------------------

    async def restore(self) -> None:
        """Load the saved ledger of this machine.

        A damaged store is set aside by its first load, and then begins anew: peers refill it. Raises StoreError
        when the store cannot be used at all.
        """
        if self._store is None:
            return
        load = functools.partial(asyncio.get_running_loop().run_in_executor, self._thread, self._store.load)
        try:
            raws = list(await load())
        except StoreError as error:
            raws = list(await load())
            self.store_damage = str(error)
            logger.error("%s", error)
        self.tick()
        if harmed := self.replica.restore(raws):
            self.store_damage = (
                f"{harmed} of {len(raws)} entries of the saved ledger are damaged, and were left out. Peers give back "
                "what they hold; check the disk"
            )
            logger.error("%s", self.store_damage)
            await self._rewrite()

    async def _rewrite(self) -> None:
        """Replace the saved ledger by its undamaged entries, so that the next start finds no damage."""
        assert self._store is not None
        whole = self.replica.snapshot()
        try:
            await asyncio.get_running_loop().run_in_executor(self._thread, self._store.rewrite, _as_batch({**whole}))
        except StoreError as error:
            self._complain(error)

    async def run(self, streams: Streams) -> None:
        """Run timers, housekeeping and saving until cancelled; then save the unsaved entries."""
        self._streams = streams
        while self._early:
            streams.dial(self._early.pop(0))
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._run_timers())
                tasks.create_task(self._run_saving())
                tasks.create_task(self._keep_house())
        finally:
            if self._store is not None:
                self._save_quietly()
                self._store.close()
            self._thread.shutdown()

    async def _run_timers(self) -> None:
        while True:
            self._timer.clear()
            due = self._timer_due = max(self.replica.next_timer(), time.monotonic())
            delay = due - time.monotonic()
            try:
                # At least one turn of the event loop, whatever the timers say: nothing else may starve.
                # Not wait_for: in Python 3.11 it loses a cancellation that comes together with a change, and then
                # the agent never ends.
                async with asyncio.timeout(min(max(delay, 0.001), 3600.0)):
                    await self._timer.wait()
                continue
            except TimeoutError:
                pass
            self._lag += (max(0.0, time.monotonic() - due) - self._lag) / 4
            self.tick()
            self.replica.handle_timer()
            self.flush()

    async def _run_saving(self) -> None:
        while True:
            await self._dirty.wait()
            try:
                await self.saved()
            except StoreError:  # told by `saved`
                await asyncio.sleep(SAVE_AGAIN)

    async def saved(self) -> None:
        """Return when all present entries of the ledger are saved. Raises StoreError."""
        # One save at a time: a second caller waits for the batch of the first, and takes it over if that save fails.
        async with self._saving:
            batch, self._unsaved = self._unsaved, {}
            self._dirty.clear()
            if self._store is None or not batch:
                return
            try:
                await asyncio.get_running_loop().run_in_executor(self._thread, self._save, _as_batch(batch))
                self.store_error = None
            except BaseException as error:  # cancelled too: the last save, on the way out, has all of it again
                self._unsaved = {**batch, **self._unsaved}
                self._dirty.set()
                if isinstance(error, StoreError):
                    self._complain(error)
                raise

    def _complain(self, error: StoreError) -> None:
        if self.store_error is None:
            logger.error("%s", error)
        self.store_error = str(error)

    def _save(self, batch: StoreBatch) -> None:
        assert self._store is not None
        try:
            self._store.save(batch)
        except StoreError:
            raise
        except Exception as error:  # a plugin's mistake must not end the node
            logger.exception("the ledger store failed")
            raise StoreError(f"the ledger cannot be saved: the store failed with {error!r}. Report it") from error

    def _save_quietly(self) -> None:
        try:
            self._thread.submit(self._save, _as_batch(self._unsaved)).result()
        except StoreError as error:
            logger.error("%s", error)

    async def _keep_house(self) -> None:
        while True:
            await asyncio.sleep(HOUSEKEEPING)
            self.tick()
            self.replica.keep_house()
            self.flush()


def _as_batch(changes: dict[tuple[str, str], bytes | None]) -> StoreBatch:
    put = tuple((bucket, key, raw) for (bucket, key), raw in changes.items() if raw is not None)
    return StoreBatch(put, tuple(place for place, raw in changes.items() if raw is None))
