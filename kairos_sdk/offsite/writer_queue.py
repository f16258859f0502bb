"""A machine's place among the writers of a plugin's part of the copy, and its pause after a failure.

`writers` has the rules of the queue, and the fields that it adds to each ledger entry.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping, Set
from contextlib import suppress
from typing import Any

from kairos_core import JobHost, KairosError, PeerId
from kairos_sdk.errors import is_outage
from kairos_sdk.offsite.writers import back_position, choose_writer, front_position, setup_id
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_sdk.peers.entries import publish_entry

__all__ = ["WriterQueue"]

FIRST_RETRY = 15.0
"""Seconds before the second attempt. Each further failure doubles the pause."""

RETRY_IN_OUTAGE = 120.0
"""The longest pause while the destination is unreachable. Those attempts cost nothing."""

MEETING_TIME = 30.0
"""Seconds in which a master that has just started should find the others."""

_FIELDS = ("setup", "since", "position")


class WriterQueue:
    """The queue in a ledger `topic`. It keeps this machine's `entry`, because a full ledger may refuse it.

    After a restart, the entry continues unless the settings have changed. `longest_pause` is in seconds.
    """

    def __init__(self, host: JobHost, topic: str, settings: OffsiteSettings, *, longest_pause: float) -> None:
        self._host = host
        self._me = host.me.peer
        self._topic = topic
        self._is_bucket = settings.destination.startswith("s3://")
        self._longest_pause = longest_pause
        self._pause = FIRST_RETRY
        self._absent: Set[PeerId] = frozenset()  # the masters without an entry for which it has waited already
        self.entry: Mapping[str, Any] = host.cluster_entries(topic).get(self._me, {})
        if self.entry.get("setup") != setup_id(settings):
            self.entry = {"setup": setup_id(settings), "since": int(time.time() + host.clock_offset)}

    def entries(self) -> dict[PeerId, Mapping[str, Any]]:
        """Return the entries of the machines that may write: the masters, or the one machine with the directory."""
        own = {self._me: self.entry}
        if not self._is_bucket:
            return own
        masters = self._host.cluster.masters if self._host.cluster else frozenset()
        found = {**self._host.cluster_entries(self._topic), **own}
        return {peer: entry for peer, entry in found.items() if peer in masters}

    def writer(self) -> PeerId | None:
        """Return the machine that should write now, or None if no such machine is online."""
        entries = self.entries()
        return choose_writer(entries, list(filter(self._host.is_online, entries)))

    async def wait_for_others(self) -> None:
        """Call this after a start. When the power returns, each master would otherwise take itself for the only one."""
        with suppress(TimeoutError):
            async with asyncio.timeout(MEETING_TIME):
                await self._host.wait_until(lambda: all(map(self._host.is_online, self.entries())))

    async def wait_for_entries(self) -> bool:
        """Call this before a run. Wait once for each master that has no entry, and then return True.

        If all masters were off or suspended for a day, their entries have expired, and each would be the only writer.
        """
        has_news = bool(self._masters_without_entry() - self._absent)
        if has_news:
            with suppress(TimeoutError):
                async with asyncio.timeout(MEETING_TIME):
                    await self._host.wait_until(self._knows_all_masters)
        self._absent = self._masters_without_entry()
        return has_news

    def _masters_without_entry(self) -> Set[PeerId]:
        cluster = self._host.cluster
        return cluster.masters - self.entries().keys() if cluster and self._is_bucket else frozenset()

    def _knows_all_masters(self) -> bool:
        return not self._masters_without_entry() and all(map(self._host.is_online, self.entries()))

    def publish(self, result: Mapping[str, Any]) -> None:
        """Replace the plugin's own fields in this machine's entry."""
        self._publish({**result, **{name: self.entry[name] for name in _FIELDS if name in self.entry}})

    def begin(self) -> None:
        """Move to the front, before a run."""
        self._move_to(front_position(self.entries(), self._me))

    def note_success(self) -> None:
        """Start again with the shortest pause, because a run or an upload has succeeded."""
        self._pause = FIRST_RETRY

    def fail(self, error: KairosError | None = None) -> float:
        """Move to the back, and return the seconds to pause. Without an `error`, the run has only been incomplete."""
        self._move_to(back_position(self.entries(), self._me))
        pause = min(self._pause, RETRY_IN_OUTAGE if error and is_outage(error) else self._longest_pause)
        self._pause = 2 * pause
        return pause

    def _move_to(self, position: int) -> None:
        if position != self.entry.get("position", 0):
            self._publish({**self.entry, "position": position})

    def _publish(self, entry: Mapping[str, Any]) -> None:
        self.entry = entry
        publish_entry(self._host, self._topic, entry)
