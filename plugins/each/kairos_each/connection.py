"""Asks one cluster through its bridge, and stops the bridge afterwards if it was started for that."""

from __future__ import annotations

import asyncio
import os
import time
from contextlib import suppress
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.api.clusters import Cluster
from kairos_app.api.on_demand import ClusterBridge
from kairos_app.api.status import StatusDocument
from kairos_core import ControlError, KairosError
from kairos_core.host.threads import uninterrupted
from kairos_each.health import Health, from_answers, from_error
from kairos_sdk.host.blocking import in_thread

SEARCH_TIMEOUT = 10.0
"""Seconds until a cluster counts as silent, if the DHT lists none of its machines."""

LISTED_TIMEOUT = 180.0
"""The same if the DHT lists one. A single machine reads the DHT every 60 s, and those on metered links every 150 s."""

SYNC_TIMEOUT = 30.0
"""The most seconds that a new bridge gets to read the ledger, and to find out which machines are offline."""

RELEASE_TIMEOUT = 20.0
"""Seconds to wait for a bridge that is in use. It needs 15 s to be sure that the nodes have a command's changes."""

POLL = 0.25


class Connection:
    """An asynchronous context manager for the bridge of one cluster. An error becomes the cluster's health."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._bridge: ClusterBridge | None = None
        self._endpoint = ""
        self.start_ended = asyncio.Event()
        """Set when the bridge runs, or has failed to start."""

    async def __aenter__(self) -> Connection:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._bridge is None:
            return
        try:
            if kind is None:
                await self._release(self._bridge)
            else:
                await self._stop(self._bridge)
        except ControlError as error:
            click.echo(f"Warning: {self._cluster.name}: {error}", err=True)

    async def open(self) -> Health:
        """Start the bridge if necessary, wait for the machines, and return the cluster's health."""
        try:
            bridge = await self._start()
            if await in_thread(lambda _: bridge.wait_for_nodes(SEARCH_TIMEOUT, LISTED_TIMEOUT)):
                await self._wait_for_sync()
        except KairosError as error:
            return from_error(self._cluster.name, error)
        return await self.health()

    async def health(self) -> Health:
        """Ask for the cluster's health again."""
        try:
            return from_answers(self._cluster.name, await self._status(), await self._get("doctor"))
        except KairosError as error:
            return from_error(self._cluster.name, error)

    async def outside_copy_age(self) -> float | None:
        """Return the age of the outside copy in seconds, or None if no copy is known."""
        with suppress(ControlError):  # the plugin for backups is optional
            age: float | None = (await self._get("backups")).get("offsite", {}).get("age_seconds")
            return age
        return None

    async def _start(self) -> ClusterBridge:
        try:
            bridge = ClusterBridge(self._cluster)
            self._bridge = bridge
            # After Ctrl-C, the start must finish, so that the bridge can be stopped.
            self._endpoint = await uninterrupted(in_thread(lambda _: _endpoint_of(bridge)))
        finally:
            self.start_ended.set()
        return bridge

    async def _get(self, route: str) -> Any:
        return await in_thread(lambda _: ApiClient(self._endpoint).get(route))

    async def _status(self) -> StatusDocument:
        return await in_thread(lambda _: ApiClient(self._endpoint).status())

    async def _wait_for_sync(self) -> None:
        """Wait until the bridge's ledger stops growing, and each machine has answered or counts as offline."""
        deadline = time.monotonic() + SYNC_TIMEOUT
        entries = None
        while time.monotonic() < deadline:
            status = await self._status()
            is_arriving = any(each["kind"] == "node" and each["state"] == "arriving" for each in status["machines"])
            if status["entries"] == entries and not is_arriving:
                return
            entries = status["entries"]
            await asyncio.sleep(POLL)

    async def _release(self, bridge: ClusterBridge) -> None:
        deadline = time.monotonic() + RELEASE_TIMEOUT
        try:
            while not await in_thread(lambda _: bridge.release()):
                if time.monotonic() > deadline:
                    click.echo(f"The bridge of {self._cluster.name} is still in use, and keeps running.", err=True)
                    return
                await asyncio.sleep(POLL)
        except asyncio.CancelledError:
            await self._stop(bridge)
            raise

    async def _stop(self, bridge: ClusterBridge) -> None:
        if bridge.has_started:
            await uninterrupted(in_thread(lambda _: bridge.stop()))


def _endpoint_of(bridge: ClusterBridge) -> str:
    if os.environ.get("KAIROS_AUTOSTART") != "off":
        return bridge.ensure_running()
    if endpoint := bridge.find():
        return endpoint
    raise ControlError("no bridge is running, and KAIROS_AUTOSTART is off. Unset that variable.")
