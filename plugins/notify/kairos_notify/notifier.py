"""Runs while the cluster has a destination: checks this machine, and keeps a channel for each key that it has."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from kairos_core import ControlError, JobHost, PeerId
from kairos_core.interfaces.supervision import JOB_FAILED, Supervisor
from kairos_notify.destinations import Destination, destinations_of, seal_key
from kairos_notify.keys import Keys
from kairos_notify.naming import NAME, destinations_key
from kairos_notify.observer import Observer
from kairos_notify.problems import fields_of, read_problem
from kairos_notify.reports import Report, texts_in
from kairos_notify.samples import sample_of
from kairos_notify.senders import masters_of, may_send, senders_of, topic_of
from kairos_sdk.peers.entries import publish_entry

if TYPE_CHECKING:
    from kairos_notify.channel import Channel

logger = logging.getLogger(__name__)

INTERVAL = 30.0
"""Seconds between two checks."""

MAX_FAILED_CHECKS = 3
"""Checks in a row that may fail unreported. The agent's API refuses them while it starts or stops."""

MACHINES_PER_INTERVAL = 100
"""A check costs more in a larger cluster. So machines that do not send wait INTERVAL for each this many members."""


class Notifier:
    """The plugin on one node."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._host = host = supervisor.host
        self._me = host.me.peer
        self._observer = Observer(host)
        self._keys = Keys(host)
        self._report = Report(self._entry, time.monotonic())
        self._destinations: list[Destination] = []
        self._channels: dict[str, tuple[Channel, asyncio.Task[None]]] = {}
        self._closing: set[str] = set()
        self._changed = asyncio.Event()
        self._failed_checks = 0

    @property
    def _entry(self) -> Mapping[str, Any]:
        return self._host.cluster_entries(NAME).get(self._me, {})

    async def run(self) -> None:
        """Return when the last destination is removed, and this machine's entries are deleted."""
        async with asyncio.TaskGroup() as tasks:
            watcher = tasks.create_task(self._watch())
            next_check = 0.0
            while True:
                self._changed.clear()
                await self._update_channels(tasks)
                if not (self._host.signed_values(destinations_key(self._host)) or self._closing):
                    break
                if time.monotonic() >= next_check:
                    await self._check()
                    next_check = time.monotonic() + self._interval()
                self._publish()
                with suppress(TimeoutError):
                    async with asyncio.timeout(next_check - time.monotonic()):
                        await self._changed.wait()
            watcher.cancel()
        self._keys.keep_only(())
        self._withdraw_records()
        self._host.publish(NAME, None)

    def answer(self, peer: PeerId, request: Mapping[str, Any]) -> Mapping[str, Any]:
        """Answer another sender. Raises ControlError."""
        channel, _ = self._channels.get(str(request.get("id")), (None, None))
        if channel is None or not may_send(self._host, channel.destination, peer):
            raise ControlError("one of the two machines is no sender of that destination")
        if request.get("request") == "key":
            return {"key": seal_key(peer, channel.key).hex()}
        if request.get("request") == "beating":
            return {"is_beating": channel.heartbeat.is_beating}
        if request.get("request") == "take-over":
            return channel.turn.answer()
        raise ControlError("the Kairos version on this machine does not know the request. Upgrade Kairos")

    def _interval(self) -> float:
        if self._channels:
            return INTERVAL
        return INTERVAL * max(1.0, len(self._host.cluster_entries("peers")) / MACHINES_PER_INTERVAL)

    async def _watch(self) -> None:
        values: object = None
        async for _ in self._host.changes():
            current = self._host.signed_values(f"{NAME}/"), masters_of(self._host)
            if current != values:
                values = current
                self._changed.set()
            for channel, _task in self._channels.values():
                channel.check_ledger()

    async def _update_channels(self, tasks: asyncio.TaskGroup) -> None:
        destinations = destinations_of(self._host)
        wanted = {each.id: each for each in destinations}
        if destinations != self._destinations:
            self._keys.keep_only(wanted)
        self._destinations = destinations
        keys = {each: await self._keys.find(destination) for each, destination in wanted.items()}
        for each, (channel, task) in list(self._channels.items()):
            if keys.get(each) and channel.destination == wanted[each]:
                continue
            del self._channels[each]
            task.cancel()
            await asyncio.wait([task])  # a request that is still under way could schedule the message again
            if each not in wanted and channel.has_silence:
                self._closing.add(each)
                tasks.create_task(self._cancel_silence(channel))
        for each, key in keys.items():
            if key and each not in self._channels and each not in self._closing:
                from kairos_notify.channel import Channel  # noqa: PLC0415 - only senders need it

                channel = Channel(self._host, wanted[each], key)
                delivering = self._supervisor.keep_running(f"destination-{wanted[each].name}", channel.run)
                self._channels[each] = channel, tasks.create_task(delivering)

    async def _cancel_silence(self, channel: Channel) -> None:
        if not await channel.cancel_silence():
            logger.warning("cannot cancel the scheduled message of the destination %s", channel.destination.name)
        self._closing.discard(channel.destination.id)
        self._changed.set()

    async def _check(self) -> None:
        channels = [channel for channel, _ in self._channels.values()]
        told = {each.problem.key: each.problem for channel in channels for each in channel.told}
        try:
            summary, problems = await self._observer.check()
            senders = self._live_senders()
            self._report.observe(problems, self._seen_by_earlier_senders(senders), time.monotonic())
            view = await self._observer.view(summary, senders, told.values()) if channels else None
        except ControlError:
            self._failed_checks += 1
            if self._failed_checks > MAX_FAILED_CHECKS:
                raise  # the status shows a job's error. Otherwise nothing would say why no message comes
            return
        self._failed_checks = 0
        if view is None:
            return
        sample = sample_of(replace(view, problems=problems))
        for channel in channels:
            channel.observe(sample)

    def _live_senders(self) -> list[PeerId]:
        senders = (each for destination in self._destinations for each in senders_of(self._host, destination))
        return list(dict.fromkeys(each.peer for each in senders if each.is_alive))

    def _seen_by_earlier_senders(self, senders: list[PeerId]) -> set[str]:
        earlier = senders[: senders.index(self._me)] if self._me in senders else senders
        entries = self._host.cluster_entries(NAME)
        return {digest for peer in earlier for digest in texts_in(entries.get(peer, {}), "sees")}

    def _publish(self) -> None:
        self._withdraw_records()
        publish_entry(self._host, NAME, self._report.entry(self._in_use()))

    def _in_use(self) -> list[str]:
        """Return the IDs of the destinations for which this machine sends."""
        ids = {*self._channels, *self._closing}
        if self._host.cluster is None:  # an agent that has just started cannot tell yet whether it is still a master
            ids |= {each.id for each in self._destinations}.intersection(texts_in(self._entry, "sends"))
        return sorted(ids)

    def _withdraw_records(self) -> None:
        """Delete this machine's records of the destinations for which it has stopped sending."""
        for each in texts_in(self._entry, "sends"):
            if each not in self._in_use():
                self._host.publish(topic_of(each), None)


def publish_own_failure(host: JobHost, part: str) -> None:
    """Tell the senders that the notifier has failed. They know only the problems that it publishes."""
    entry = host.cluster_entries(NAME).get(host.me.peer, {})
    report = Report(entry, time.monotonic())
    message = f"the job {part} has failed, so this machine reports no problems"
    report.add(read_problem(JOB_FAILED.code, part, message, "see the agent's log", fields_of(JOB_FAILED)))
    publish_entry(host, NAME, report.entry(texts_in(entry, "sends")))
