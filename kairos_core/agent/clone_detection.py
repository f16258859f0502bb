"""Detects a twin: another machine with this one's identity, from a copied disk. To other nodes the two are one.

Both machines write the `peers` entry of the node, each with its own fingerprint in it (`fingerprint`). An entry that
was signed with our key after our start and has another fingerprint is a twin's: no replay can be that young. Both
machines notice this and publish an entry that names the twin. So all nodes hear of it, whichever of the two entries
they see.

A machine whose fingerprint differs from the saved one asks first: for some seconds it only gossips. If a twin answers,
and no Kubernetes is here yet, this machine is the copy, and takes an identity of its own. If none answers, it is the
original machine after a change, with another network card, say.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from typing import Any

from kairos_core.config.yaml.tree import printable
from kairos_core.gossip.join import addresses_of
from kairos_core.host.fingerprint import FingerprintFile
from kairos_core.host.lan_addresses import lan_addresses
from kairos_core.ledger.buckets import PEERS
from kairos_core.ledger.entry import Entry
from kairos_core.runtime.gossip_driver import GossipDriver

logger = logging.getLogger(__name__)

SEARCH_TIME = 15.0
"""Seconds that a machine with a changed fingerprint waits for a twin, once it has an address. Raising it finds twins on
slow networks too; lowering it lets a machine with a new network card take part sooner, once."""

ANSWER_DELAY, ANSWER_INTERVAL = 0.5, 10.0
"""Seconds until a twin is answered, and until further answers. Lowering the second fills the network with the answers
of two twins that nobody repairs."""

TWIN_LIFETIME = 40.0
"""Seconds for which a twin is reported after its last entry. A running twin writes every ten to twenty."""

_LONGEST = 64


class CloneDetection:
    """Watches for a machine with our identity, and answers it."""

    def __init__(self, driver: GossipDriver, record: FingerprintFile, introduce: Callable[[], None]) -> None:
        """`introduce` publishes our `peers` entry, if the ledger has another value."""
        self.is_certain = asyncio.Event()
        """Whether this machine may act under its identity."""
        self.is_copy = asyncio.Event()
        """Whether this machine is the copy, and is to take an identity of its own."""
        self._driver, self._record, self._introduce = driver, record, introduce
        self._since = 0
        self._entry: Entry | None = None
        self._is_noticed, self._is_asking = asyncio.Event(), record.is_elsewhere

    def begin(self) -> None:
        """Watch entries that are signed from now on; the saved ones are older."""
        self._since = self._driver.ledger.clock.tick(self._driver.clock.now())
        self._driver.ledger.follow(self._note)

    @property
    def marks(self) -> dict[str, Any]:
        """The fields of our `peers` entry about this machine and its twin."""
        marks: dict[str, Any] = {"machine": self._record.fingerprint.digest}
        if self._is_asking:
            marks["asks"] = True
        if self._entry is None:
            return marks
        marks["answers"] = _marks_of(self._entry)
        # A twin that asks takes another identity in a moment: people should not be told to remove that machine.
        return marks if self._entry.content.get("asks") else marks | {"twin": _described(self._entry)}

    async def run(self, has_kubernetes: Callable[[], Awaitable[bool]]) -> None:
        """Answer twins until cancelled; first find out whether this machine is the copy."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._answer())
            if self._is_asking and not await has_kubernetes():
                await self._ask()
            if not self.is_copy.is_set():
                self._is_asking = False
                self._record.settle()
                self.is_certain.set()

    async def _ask(self) -> None:
        logger.info("the identity here is from another machine, or this one was changed: looking for a twin")
        while not lan_addresses():  # noqa: ASYNC110 - the kernel wakes nobody
            await asyncio.sleep(ANSWER_DELAY)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SEARCH_TIME):
                await self.is_copy.wait()

    async def _answer(self) -> None:
        answered = ""
        while True:
            await self._notice()
            assert self._entry is not None
            marks = _marks_of(self._entry)
            if marks != answered:
                logger.warning("%s has this machine's identity too", printable(_described(self._entry)))
            await asyncio.sleep(ANSWER_INTERVAL if marks == answered else ANSWER_DELAY)
            answered = marks
            self._introduce()
            for address in addresses_of(self._entry):  # there may be no other node to pass the entry on
                self._driver.hail(address)

    async def _notice(self) -> None:
        """Wait for an entry of a twin. When a twin falls silent, publish our entries again that it has changed."""
        while not self._is_noticed.is_set():
            try:
                async with asyncio.timeout(None if self._entry is None else TWIN_LIFETIME):
                    await self._is_noticed.wait()
            except TimeoutError:
                self._entry = None
                self._introduce()
                self._driver.republish()
        self._is_noticed.clear()

    def _note(self, entry: Entry, *, stands: bool) -> None:
        if not stands or entry.bucket != PEERS or entry.author != self._driver.me or entry.hlc <= self._since:
            return
        ours = self._record.fingerprint.digest
        if isinstance(entry.content, dict) and _marks_of(entry) != ours:
            self._entry = entry
            self._is_noticed.set()
            if self._is_asking and entry.content.get("answers") == ours:
                self.is_copy.set()


def _marks_of(entry: Entry) -> str:
    return str(entry.content.get("machine", ""))[:_LONGEST]


def _described(entry: Entry) -> str:
    """Return the name of a twin with its address."""
    name = str(entry.content.get("name", ""))[:_LONGEST]
    return f"{name} ({addresses_of(entry)[0].host})" if addresses_of(entry) else name
