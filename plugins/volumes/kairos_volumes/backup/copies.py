"""Chooses the holders of a backup, and gives them each new file while restic runs.

The second holder fetches a file from the first one, so the node sends it only once. The node keeps the file until
both have it, in case the first one fails. A second holder at another site follows later; see `second_copy.py`.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING

from kairos_core import KairosError, Member, PeerId
from kairos_sdk.blobs.store import Blob
from kairos_sdk.blobs.transfer import MissingError
from kairos_sdk.errors import OperationError, OutageError
from kairos_sdk.peers.messages import number
from kairos_sdk.text import format_size
from kairos_sdk.transfers.retry import MAX_OUTAGE
from kairos_volumes.backup.delivery import Delivery
from kairos_volumes.backup.own_copy import OwnCopy
from kairos_volumes.record import Record
from kairos_volumes.shared_parts import SharedParts

if TYPE_CHECKING:
    from kairos_volumes.restic.repository import Repository

COPIES = 2
"""Machines that hold each backup. A copy on the volume's own machine does not count."""

IN_TRANSIT = 4
"""Files that travel to one holder at once."""

BACKLOG = 8
"""Files that may wait on this node's disk before restic has to wait."""

ABANDON_TIME = 2.0
"""Seconds to wait for a holder after a backup has failed."""

READ_ONE_IN = 28
"""One of so many checks reads the file although its holders agree on the hash, in case all of them lie: one a week."""

READ_ONE_IN_ALONE = 4
"""The same for a single holder, whose hash nothing confirms: one check a day."""


def rank_holders(me: Member, members: Iterable[Member], previous: Collection[PeerId]) -> list[PeerId]:
    """Rank the machines that could hold a backup: one of this site, one of another site, and then the rest.

    Earlier holders come first, because they need only the new files. Of the others, those on metered links come
    last. Bridges have no role, and hold nothing.
    """

    def rank(member: Member) -> tuple[bool, bool, bytes]:
        lot = hashlib.sha256(me.peer.public_key + member.peer.public_key).digest()
        return member.peer not in previous, member.is_metered, lot

    able = (
        each for each in members if each.alive and each.role and each.cluster == me.cluster and each.peer != me.peer
    )
    ranked = _spread_over_routers(me, sorted(able, key=rank), previous)
    near, far = ([each for each in ranked if (each.site == me.site) is is_near] for is_near in (True, False))
    return [each.peer for each in dict.fromkeys((*near[:1], *far[:1], *ranked))]


def _spread_over_routers(me: Member, ranked: Sequence[Member], previous: Collection[PeerId]) -> list[Member]:
    """Give the free places to a neighbour, and to a machine behind another router.

    Routers only suggest sites. So they displace no earlier holder, and send no volume over a metered link.
    """
    if me.site:
        return list(ranked)
    earlier = [each for each in ranked if each.peer in previous]
    near = [each for each in ranked if me.is_near(each)]
    far = [each for each in ranked if not (me.is_near(each) or me.is_metered or each.is_metered)]
    return list(dict.fromkeys((*earlier, *near[:1], *far[:1], *near, *ranked)))


def other_machines(me: Member, members: Iterable[Member]) -> list[Member]:
    """Return the machines that could hold backups when they are online."""
    return [each for each in members if each.role and each.cluster == me.cluster and each.peer != me.peer]


def too_large(room: int) -> str:
    """Return the error for a backup that needs more than `room` bytes."""
    return (
        f"the volume is too large for the {format_size(room)} that are left for it. Raise p2p.volumes.quota_mb, free "
        "some disk space, or add a machine. If it needs no backup, annotate its claim with kairos.io/backup=no"
    )


class Copies:
    """The copies of one backup. `holders` have taken every new file so far, and `problems` says why others have not.

    `uid` is that of the claim. With it, a holder tells apart the backups that one node sends at the same time.
    """

    def __init__(self, parts: SharedParts, repository: Repository, tasks: asyncio.TaskGroup, uid: str = "") -> None:
        self.holders: list[PeerId] = []
        self.problems: dict[PeerId, str] = {}
        self.follower: PeerId | None = None
        """The second holder, if it is at another site. The backup does not wait for it."""
        self.far: Collection[PeerId] = ()
        """The machines at other sites."""
        self.max_outage = MAX_OUTAGE
        self.on_arrival: Callable[[str, Blob], None] = lambda *_: None
        """Gets each pack that the holders have, in a thread."""
        self.sent = 0
        self._deliveries: dict[PeerId, Delivery] = {}
        self._parts = parts
        self._repository = repository
        self._tasks = tasks
        self._uid = uid
        self._asked: set[PeerId] = set()
        self._deferred: dict[str, Blob] = {}
        self._pending: set[asyncio.Task[None]] = set()
        self._slots: defaultdict[PeerId, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(IN_TRANSIT))

    @property
    def has_had_outage(self) -> bool:
        """True if a holder was unreachable at some time."""
        return any(each.has_had_outage for each in self._deliveries.values())

    @property
    def is_sending(self) -> bool:
        """True while files are on their way to the holders."""
        return bool(self._pending)

    def delivery(self, peer: PeerId) -> Delivery:
        """Return the requests to one machine."""
        if peer not in self._deliveries:
            delivery = Delivery(self._parts, peer, self._uid)
            delivery.max_outage = self.max_outage
            delivery.is_replaceable = partial(self._is_replaceable, peer)
            self._deliveries[peer] = delivery
        return self._deliveries[peer]

    def _is_replaceable(self, peer: PeerId) -> bool:
        """A silent machine at this site has probably failed. At another site, it is more likely the line."""
        others = {*self.holders, self.follower} - {peer, None, *self.problems}
        if peer not in self.holders or (others and peer not in self.far):
            return True
        return not self._parts.host.is_member(peer)

    async def choose(self, candidates: Sequence[PeerId], needed: int, own: OwnCopy = OwnCopy.NO) -> None:
        """Choose the first candidates that have room for `needed` bytes. Raises OperationError if there is none."""
        for peer in candidates:
            if len(self.holders) < COPIES:
                await self._add_if_room(peer, needed)
        self.holders.sort(key=lambda peer: peer in self.far)
        if len(self.holders) > 1 and self.holders[-1] in self.far:
            self.follower = self.holders.pop()
        if own is OwnCopy.YES or (own is OwnCopy.UNLESS_HELD and not self.holders):
            await self._add_if_room(self._parts.me, needed)
        self._require(self.holders)

    async def _add_if_room(self, peer: PeerId, needed: int) -> None:
        try:
            request = {"request": "room", "needed": needed, "uid": self._uid}
            room = number(await self._parts.ask(peer, request), "bytes")
            if room <= needed:
                raise OperationError(too_large(room))
            self.holders.append(peer)
        except KairosError as error:
            self.problems[peer] = str(error)

    async def reuse(self, blob: Blob) -> bool:
        """Return True if a holder still has a file of an earlier attempt. It then keeps it. Raises KairosError."""
        for peer in self.holders:
            if await self._has(peer, blob):
                self._asked.add(peer)
                await self.delivery(peer).take(blob, ())
                self.sent += blob.size
                return True
        return False

    async def _has(self, peer: PeerId, blob: Blob) -> bool:
        if peer == self._parts.me:
            return any(each.store.has(blob) for each in self._parts.stores)
        try:
            await self.delivery(peer).retry(partial(self._repository.spool.ask_proof, blob, peer, range(0), ""))
        except MissingError:
            return False
        return True

    async def send(self, path: str, blob: Blob, *, is_deferred: bool = False) -> None:
        """Start to copy a new file. Raises OperationError if no holder is left.

        A deferred file waits on the disk for the next call, so that frozen pods do not wait for the network or the CPU.
        """
        if path.startswith("locks/"):  # restic gives up if it cannot renew its lock in time
            return
        self.sent += blob.size
        self._deferred[path] = blob
        if not is_deferred:
            await self._send_deferred(BACKLOG)

    async def flush(self) -> None:
        """Wait until the holders have all new files. Raises OperationError if no holder is left."""
        await self._send_deferred(0)

    async def _send_deferred(self, backlog: int) -> None:
        while self._deferred:
            path, blob = self._deferred.popitem()
            self._pending.add(task := self._tasks.create_task(self._send(path, blob)))
            task.add_done_callback(self._pending.discard)
        while len(self._pending) > backlog:
            await asyncio.wait(self._pending, return_when=asyncio.FIRST_COMPLETED)
        self._require(self.holders)

    async def _send(self, path: str, blob: Blob) -> None:
        is_pack = path.startswith("data/")
        for peer in tuple(self.holders):
            async with self._slots[peer]:
                if peer in self.holders:
                    await self._give(peer, blob, is_pack=is_pack)
        if is_pack and self.holders:
            await asyncio.to_thread(self.on_arrival, path, blob)
            self._repository.spool.store.remove(blob)

    async def _give(self, peer: PeerId, blob: Blob, *, is_pack: bool) -> None:
        earlier = [] if peer == self._parts.me else self.holders[: self.holders.index(peer)]
        delivery = self.delivery(peer)
        self._asked.add(peer)
        try:
            await delivery.take(blob, earlier)
            if is_pack and peer != self._parts.me:
                await delivery.retry(partial(self._repository.spool.check_sample, blob, peer))
        except KairosError as error:
            self.problems.setdefault(peer, str(error))
            with suppress(ValueError):
                self.holders.remove(peer)

    async def finish(self, record: Record, candidates: Sequence[PeerId]) -> list[PeerId]:
        """Make enough machines hold a complete backup, and return them. Raises OperationError if none does."""
        await self.flush()
        sources = [*self.holders, *self._repository.sources]
        if self.follower:  # so that the first holder knows where the second copy belongs
            sources.append(self.follower)
        held = await self.confirm(record, self.holders, sources)
        for peer in candidates:
            elsewhere = set(held) - {self._parts.me}
            if len(elsewhere) >= COPIES or self.follower or peer in (*held, *self.problems):
                continue
            if elsewhere and peer in self.far:
                self.follower = peer
            else:
                held += await self.confirm(record, [peer], sources)
        return self._require(held)

    async def confirm(self, record: Record, peers: Sequence[PeerId], sources: Sequence[PeerId]) -> list[PeerId]:
        """Return those of the machines that hold a backup, after they have fetched what they lack from `sources`."""

        async def hold(peer: PeerId) -> None:
            try:
                await self.delivery(peer).hold(record, sources)
            except KairosError as error:
                self.problems[peer] = str(error)

        await asyncio.gather(*map(hold, peers))
        return [peer for peer in peers if peer not in self.problems]

    async def audit(self, peers: Sequence[PeerId]) -> list[PeerId]:
        """Check one random file on each holder, and return those whose copy is right.

        This node does not have the file. So each holder hashes it with the same nonce, and the hashes are compared.
        """
        blob = secrets.choice(list(self._repository.files.values()))
        spool = self._repository.spool
        nonce = secrets.token_hex(16)
        proofs = {}
        for peer in set(peers) - {self._parts.me}:
            with self._checking(peer):
                proofs[peer] = await spool.ask_proof(blob, peer, range(blob.size), nonce)
        do_differ = len({each.digest for each in proofs.values()}) > 1
        odds = READ_ONE_IN if len(proofs) > 1 else READ_ONE_IN_ALONE
        if do_differ or secrets.randbelow(odds) == 0:
            for peer in (peer for peer, proof in proofs.items() if not proof.is_read):
                with self._checking(peer):
                    await spool.check_copy(blob, peer)
        return [peer for peer in peers if peer not in self.problems]

    @contextmanager
    def _checking(self, peer: PeerId) -> Iterator[None]:
        try:
            yield
        except KairosError as error:
            self.problems[peer] = f"a check of its files has failed: {error}"

    async def abandon(self) -> None:
        """Tell the holders to delete the files of this backup, which has failed. This is quick, and raises nothing."""

        async def tell(peer: PeerId) -> None:
            with suppress(KairosError, TimeoutError):  # the holder then deletes them when it needs the room
                async with asyncio.timeout(ABANDON_TIME):
                    await self._parts.ask(peer, {"request": "abandon", "uid": self._uid})

        for task in self._pending:
            task.cancel()
        await asyncio.gather(*map(tell, self._asked))

    def explain(self) -> str:
        """Return the reasons of the first machines that hold no copy."""
        return "; ".join(f"{self._parts.name_of(peer)}: {why}" for peer, why in list(self.problems.items())[:2])

    def _require(self, holders: list[PeerId]) -> list[PeerId]:
        if holders:
            return holders
        message = f"no machine can hold it. {self.explain() or 'No other machine is online'}"
        if self.has_had_outage:
            raise OutageError(message)
        raise OperationError(message)
