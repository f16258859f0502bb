"""Finds out on a master which copies outside the cluster its definition should expect."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Protocol, cast

from kairos_core import JobHost, KairosError, PeerId
from kairos_core.cluster.machine_names import safe_name
from kairos_fleet.backup.mirror import PRESENCE
from kairos_fleet.definition import copies
from kairos_fleet.definition.copies import ENDED, MAX_DESTINATION, MIRROR, ExpectedCopy, Sighting, next_copy
from kairos_fleet.definition.keeper import Definitions
from kairos_fleet.definition.record import SETTINGS, Definition
from kairos_fleet.rollout.kinds import Actions
from kairos_sdk.offsite_settings import SECTION
from kairos_sdk.text import clean

logger = logging.getLogger(__name__)

TOPIC = "fleet-offsite"
"""The topic in which each machine that may write the outside copy reports that copy's age and errors."""

PATIENCE = 120.0
"""Seconds for which a writer must be online without its entry. It also lacks one while it starts or leaves."""

RETRY = 300.0
"""Seconds between two attempts to fetch the applied settings."""

_TOPICS = {SECTION: TOPIC, MIRROR: PRESENCE}


class _SettingsAction(Protocol):
    async def copies_in(self, target: Mapping[str, Any]) -> Sequence[ExpectedCopy] | None: ...


def reported_copies(host: JobHost, setting: str) -> list[ExpectedCopy]:
    """Return a copy for each node that reports one, online or not. If masters do, no worker contradicts them."""
    if not (entries := host.cluster_entries(_TOPICS[setting])):
        return []
    # A bridge with the cluster's file has p2p.backup.mirror too, but nobody expects a laptop to stay.
    bridges = {peer for peer, entry in host.cluster_entries("peers").items() if entry.get("kind") == "operator"}
    members = [each for each in host.cluster_members() if each.peer in entries and each.peer not in bridges]
    if setting == SECTION and host.cluster:
        members = [each for each in members if each.peer in host.cluster.masters] or members
    return [
        ExpectedCopy(
            setting=setting,
            destination=clean(entries[each.peer].get("destination"), MAX_DESTINATION),
            peer=str(each.peer),
            name=safe_name(each.name, each.peer),
        )
        for each in members
    ]


def has_online_writer(host: JobHost, copy: ExpectedCopy) -> bool:
    """Return True if a machine that should write a copy is online. A successor inherits only applied settings."""
    masters = host.cluster.masters if host.cluster else frozenset()
    if not copy.peer:
        return any(map(host.is_online, masters))
    peer = PeerId.parse(copy.peer)
    heirs = [each.peer for each in host.cluster_members() if peer in each.predecessors] if copy.applied else []
    return any(host.is_online(each) and (each in masters or not copy.is_bucket) for each in (peer, *heirs))


def is_ended(host: JobHost, copy: ExpectedCopy) -> bool:
    """Return True if the owner has given up a copy that only the files of its writer asked for."""
    return not copy.applied and str(copy.since) in host.values(ENDED)


class Expectation:
    """Gives the leading master the `copies` of the next definition."""

    def __init__(self, host: JobHost, definitions: Definitions, actions: Actions) -> None:
        self._host = host
        self._definitions = definitions
        self._actions = actions
        self._target: Mapping[str, Any] = {}
        self._applied: Sequence[ExpectedCopy] | None = ()  # those in `_target`; None if this master cannot read it
        self._silent_since: dict[ExpectedCopy, float] = {}
        self._has_silent_writer = asyncio.Event()
        definitions.next_copies = self._next_copies

    async def run(self) -> None:
        """Follow the applied settings and the writers until cancelled."""
        if self._host.engine is not None:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._follow_settings())
                tasks.create_task(self._follow_silence())

    async def _follow_settings(self) -> None:
        while True:
            await self._host.wait_until(self._has_unread_settings)
            target = self._definitions.current().settings
            try:
                self._applied = await self._read(target)
            except KairosError as error:
                logger.info("cannot tell yet whether the applied settings have an outside copy: %s", error)
                with suppress(TimeoutError):
                    async with asyncio.timeout(RETRY):
                        await self._host.wait_until(lambda: self._definitions.current().settings != target)  # noqa: B023
                continue
            self._target = target
            self._definitions.publish()

    def _has_unread_settings(self) -> bool:
        cluster = self._host.cluster
        is_master = cluster is not None and self._host.me.peer in cluster.masters
        return is_master and self._definitions.current().settings != self._target

    async def _read(self, target: Mapping[str, Any]) -> Sequence[ExpectedCopy] | None:
        if not target:
            return ()
        if SETTINGS not in self._actions.accepts:
            return None
        return await cast("_SettingsAction", await self._actions.load(SETTINGS)).copies_in(target)

    async def _follow_silence(self) -> None:
        """Decide again when `PATIENCE` is over, because the ledger may not change by then."""
        while True:
            await self._has_silent_writer.wait()
            self._has_silent_writer.clear()
            await asyncio.sleep(PATIENCE)
            self._definitions.publish()

    def _next_copies(self, definition: Definition) -> tuple[ExpectedCopy, ...] | None:
        if definition.settings != self._target:
            return definition.copies
        old = {each.setting: each for each in definition.copies or ()}
        self._note_silence(definition.copies or ())
        now = int(time.time() + self._host.clock_offset)
        found = (next_copy(old.get(each), self._look(each, old.get(each)), now) for each in copies.SETTINGS)
        expected = tuple(filter(None, found))
        return expected if expected or definition.copies is not None else None

    def _note_silence(self, expected: Sequence[ExpectedCopy]) -> None:
        host = self._host
        silent = [
            each
            for each in expected
            if each.peer
            and PeerId.parse(each.peer) not in host.cluster_entries(_TOPICS[each.setting])
            and has_online_writer(host, each)
        ]
        if any(each not in self._silent_since for each in silent):
            self._has_silent_writer.set()
        self._silent_since = {each: self._silent_since.get(each, time.monotonic()) for each in silent}

    def _look(self, setting: str, old: ExpectedCopy | None) -> Sighting:
        host = self._host
        wanted = next((each for each in self._applied or () if each.setting == setting), None)
        names = {
            str(peer): (str(each.peer), safe_name(each.name, each.peer))
            for each in (host.cluster_members() if wanted else ())
            for peer in (each.peer, *each.predecessors)
        }
        is_silent = old in self._silent_since and time.monotonic() >= self._silent_since[old] + PATIENCE
        return Sighting(
            applied=self._target.get("sha256", ""),
            is_readable=self._applied is not None,
            wanted=wanted,
            writers=[each for each in reported_copies(host, setting) if host.is_online(PeerId.parse(each.peer))],
            names=names,
            is_given_up=old is not None and (is_silent or is_ended(host, old)),
        )
