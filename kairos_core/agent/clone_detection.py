"""Detects a clone: another machine with this node's identity, from a copied disk. Peers see the two as one node.

Both machines write the node's `peers` entry, each with its own fingerprint (`host.fingerprint`). An entry signed with
our key after our start, but with another fingerprint, must come from a clone: a replay would be older. Both machines
detect this and publish an entry that names the other, so all nodes learn of it from either entry.

A machine whose fingerprint differs from the saved one first searches for a clone: for some seconds it only gossips, and
Kubernetes is stopped. If a clone answers, this machine is the copy. It creates a new identity or, if it has Kubernetes,
waits for its owner (`held_copy`). If none answers, it is the original after a hardware change, such as a new mainboard.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from kairos_core.errors import KairosError
from kairos_core.gossip.join import addresses_of
from kairos_core.host.fingerprint import FingerprintFile
from kairos_core.host.lan_addresses import lan_addresses
from kairos_core.host.threads import finish_in_thread
from kairos_core.interfaces import Engine
from kairos_core.ledger.buckets import COPIES, PEERS
from kairos_core.ledger.entry import Entry
from kairos_core.model import Address
from kairos_core.runtime.clock import wait_until_set
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.yaml.tree import printable

logger = logging.getLogger(__name__)

SEARCH_TIME = 15.0
"""Seconds that a machine with a changed fingerprint waits for a clone, once it has an address. A higher value finds
clones on slow networks, but delays the first start after a hardware change."""

ANSWER_DELAY = 0.5
"""Seconds until the first answer to a clone."""

ANSWER_INTERVAL = 10.0
"""Seconds between later answers to a clone. It limits the traffic of clones that keep running."""

CLONE_LIFETIME = 40.0
"""Seconds for which a clone is reported after its last entry. A running clone writes every ten to twenty seconds."""

_LONGEST = 64


class CloneDetection:
    """Watches the ledger for a clone (another machine with this node's identity), and replies through the ledger."""

    def __init__(self, driver: GossipDriver, record: FingerprintFile, introduce: Callable[[], None]) -> None:
        """Set up clone detection. The callback `introduce` republishes this machine's `peers` entry if it differs."""
        self.is_certain = asyncio.Event()
        """Set once this machine may act under its identity."""
        self.is_copy = asyncio.Event()
        """Set if this machine is the copy, and must not act under its identity."""
        self.original: list[Address] = []
        """The addresses of the original, if this machine is the copy."""
        self._driver = driver
        self._record = record
        self._introduce = introduce
        self._since = 0
        self._entry: Entry | None = None
        self._is_noticed = asyncio.Event()
        self._is_searching = record.is_elsewhere

    def begin(self) -> None:
        """Start watching for a clone. Only ledger entries signed from now on count, not those loaded from disk."""
        self._since = self._driver.ledger.clock.tick(self._driver.clock.now())
        self._driver.ledger.follow(self._note)

    @property
    def marks(self) -> dict[str, Any]:
        """The fields of this node's `peers` ledger entry that describe this machine and its clone, if any."""
        fields: dict[str, Any] = {"machine": self._record.fingerprint.digest}
        if self._is_searching:
            fields["asks"] = True
        if self._entry is None:
            return fields
        fields["answers"] = _fingerprint_in(self._entry)
        if self._entry.bucket == COPIES:
            fields["twin_waits"] = True
        # A clone that is still searching may change its identity soon, so do not tell users to remove it.
        return fields if self._entry.content.get("asks") else fields | {"twin": _described(self._entry)}

    async def run(self, engine: Engine | None, *, searches: bool = True) -> None:
        """Determine whether this machine is the original or a disk copy, then respond to clones until cancelled."""
        self._forget_held_copy()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._answer())
            if self._is_searching and searches:
                async with self._pausing(engine):
                    await self._search()
            if not self.is_copy.is_set():
                self._is_searching = False
                self.is_certain.set()  # first, because a lost record only repeats the search at the next start
                await finish_in_thread(self._record.settle)

    @asynccontextmanager
    async def _pausing(self, engine: Engine | None) -> AsyncIterator[None]:
        """Stop Kubernetes, which the init system starts at boot. Start it again unless this machine is the copy."""
        running = None
        try:
            if engine and (service := await engine.service()):
                running = service if await service.is_running() else None
                await service.stop()
        except KairosError as error:
            logger.warning("cannot stop Kubernetes during the search for a clone: %s", error)
        yield
        try:
            if running and not self.is_copy.is_set():
                await running.start()
        except KairosError as error:  # the node starts it again with its plan
            logger.warning("%s", error)

    async def _search(self) -> None:
        logger.info(
            "the hardware has changed, or this disk was copied from another machine: checking whether another "
            "machine uses the same identity"
        )
        while not lan_addresses():  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(ANSWER_DELAY)
        await wait_until_set(self.is_copy, SEARCH_TIME)

    async def _answer(self) -> None:
        answered = ("", "")
        while True:
            await self._notice()
            assert self._entry is not None
            clone = (_fingerprint_in(self._entry), self._entry.bucket)
            if clone[0] != answered[0]:
                logger.warning(
                    "another machine (%s) uses the same identity as this machine", printable(_described(self._entry))
                )
            keeps_running = self._entry.bucket == PEERS and not self._entry.content.get("asks")
            await asyncio.sleep(ANSWER_INTERVAL if keeps_running and clone == answered else ANSWER_DELAY)
            answered = clone
            self._introduce()
            if self._entry.bucket == COPIES:  # it has stopped overwriting this node's entries
                self._driver.republish()
                continue
            for address in addresses_of(self._entry):  # there may be no other node to pass the entry on
                self._driver.hail(address)

    async def _notice(self) -> None:
        """Wait for a ledger entry from a clone. When the clone stops writing, republish the entries it overwrote."""
        while not self._is_noticed.is_set():
            if not await wait_until_set(self._is_noticed, None if self._entry is None else CLONE_LIFETIME):
                self._entry = None
                self._introduce()
                self._driver.republish()
                self._forget_held_copy()
        self._is_noticed.clear()

    def _forget_held_copy(self) -> None:
        """Delete a copy's entry. This node would renew it as its own, which would look like a new one."""
        if self._driver.get(COPIES, str(self._driver.me)) is not None:
            self._driver.replica.publish_or_log(COPIES, str(self._driver.me), None)
            self._driver.flush()

    def _note(self, entry: Entry, *, stands: bool) -> None:
        if not stands or entry.bucket not in (PEERS, COPIES):
            return
        if entry.author != self._driver.me or entry.hlc <= self._since or entry.is_deleted:
            return
        ours = self._record.fingerprint.digest
        if isinstance(entry.content, dict) and _fingerprint_in(entry) != ours:
            self._entry = entry
            self._is_noticed.set()
            if self._is_searching and entry.content.get("answers") == ours:
                self.original = addresses_of(entry)
                self.is_copy.set()


def _fingerprint_in(entry: Entry) -> str:
    return str(entry.content.get("machine", ""))[:_LONGEST]


def _described(entry: Entry) -> str:
    """Return the name and address of a clone."""
    name = str(entry.content.get("name", ""))[:_LONGEST]
    return f"{name} ({addresses_of(entry)[0].host})" if addresses_of(entry) else name
