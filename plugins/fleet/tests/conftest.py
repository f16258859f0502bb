"""Fake nodes that run the real plugin: they share one ledger, and reach each other over streams in memory."""

from __future__ import annotations

import asyncio
import hashlib
import os
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest
from kairos_fleet.backup import copying, master
from kairos_fleet.backup.record import Record
from kairos_fleet.job import FleetJob, FleetService
from kairos_fleet.settings import BackupSettings, FleetSettings

from kairos_core import (
    Address,
    ClusterInfo,
    EngineState,
    Identity,
    KairosError,
    Member,
    PeerId,
    Snapshot,
    Stream,
    TransportError,
)
from kairos_sdk.blobs.store import Blob
from kairos_testing.engines import PLAN, FakeEngine
from kairos_testing.jobs import FakeJobHost

SNAPSHOT = Snapshot(engine="fake", version="1.0", kind="sqlite", cluster_uid="uid", node_name="boss")


class Pipe(Stream):
    """One end of a stream. `tamper` sees each message that this end sends, and returns what arrives."""

    address = Address("127.0.0.1", 1)

    def __init__(self, peer: PeerId, tamper: Callable[[bytes], bytes]) -> None:
        self.peer, self.other, self._tamper = peer, self, tamper
        self._inbox: asyncio.Queue[bytes | None] = asyncio.Queue()

    async def send(self, message: bytes) -> None:
        self.other._inbox.put_nowait(self._tamper(message))

    async def receive(self) -> bytes:
        if (message := await self._inbox.get()) is None:
            raise TransportError("the stream has ended")
        return message

    async def close(self) -> None:
        self.other._inbox.put_nowait(None)


class Node(FakeJobHost):
    def __init__(self, network: Network, name: str, site: str, quota_mb: int, backup: Mapping[str, object]) -> None:
        super().__init__(network.directory / name)
        self.state_directory.mkdir()
        self.network, self.topics, self.operator = network, network.topics, network.operator.peer_id
        self.identity = Identity(hashlib.sha256(name.encode()).digest())
        self.peer, self.me = self.identity.peer_id, Member(self.identity.peer_id, name, "kairos", site=site)
        self.engine, self.engine_state = FakeEngine(), EngineState.READY
        self.tamper: Callable[[bytes], bytes] = lambda message: message
        self._settings = FleetSettings(quota_mb=quota_mb), BackupSettings(**backup)
        self.task: asyncio.Task[None] | None = None

    @property
    def cluster(self) -> ClusterInfo:
        return self.network.cluster

    def members(self) -> list[Member]:
        return [node.me if node.task else replace(node.me, alive=False) for node in self.network.nodes.values()]

    def wake(self) -> None:
        for node in self.network.nodes.values():
            FakeJobHost.wake(node)

    async def start(self) -> None:
        self.jobs["fleet"] = job = FleetJob(*self._settings)
        self.task = asyncio.create_task(job.run(self))
        await asyncio.sleep(0)
        self.fleet = job.open()
        self.backups, self.blobs, self.store = self.fleet.backups, self.fleet.blobs, self.fleet.blobs.store
        await self.network.until(lambda: self.peer in self.published("fleet-inventory"))

    async def stop(self) -> None:
        task, self.task = self.task, None
        if task is not None:
            errors = dict(self.jobs["fleet"].errors)
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
            assert not errors

    async def open_stream(self, peer: PeerId, service: str) -> Stream:
        target = self.network.nodes.get(peer)
        if target is None or target.task is None:
            raise TransportError("it does not answer")

        def sent(message: bytes) -> bytes:
            message = target.tamper(message)
            self.network.traffic[target.me.name, self.me.name] += len(message)
            return message

        near, far = Pipe(peer, lambda message: message), Pipe(self.peer, sent)
        near.other, far.other = far, near

        async def serve() -> None:
            with suppress(KairosError):
                await FleetService().serve(far, target)
            await far.close()

        self.network.streams.append(asyncio.create_task(serve()))
        return near

    def put(self, data: bytes) -> Blob:
        """Store a file on this node."""
        blob = Blob(hashlib.sha256(data).hexdigest(), len(data))
        self.store.directory.mkdir(parents=True, exist_ok=True)
        self.store.path(blob).write_bytes(data)
        return blob

    def record(self, size: int = 100, *, age: float = 0, **changes: object) -> Record:
        """Store random bytes, and sign a record of them."""
        now = int(time.time() - age)
        fields = {"scope": self.backups.holdings.scope, "generation": self.cluster.generation, "snapshot": SNAPSHOT}
        fields |= {"serial": self.network.next_serial(), "time": now, "interval": 3600, "master": self.peer}
        fields |= {"recipient": self.operator, "sealed_key": b"", "targets": {}, **changes}
        return Record(blob=self.put(os.urandom(size)), **fields).sign(self.identity)

    async def take(self, size: int = 100, **changes: object) -> Record:
        """Like a real backup on a master, but with random bytes instead of a snapshot."""
        record = self.record(size, **changes)
        await self.backups.holdings.save(record)
        return record

    def held(self) -> list[str]:
        return [record.id for record in self.backups.catalogue.held()]

    def warnings(self) -> list[str]:
        return [f"{each.verdict}: {each.message}" for each in self.jobs["fleet"].examine() if each.verdict != "ok"]


class Network:
    def __init__(self, directory: Path) -> None:
        self.directory, self.operator = directory, Identity(b"o" * 32)
        self.cluster = ClusterInfo(id="first", generation=1, masters=frozenset(), has_data=True)
        self.nodes: dict[PeerId, Node] = {}
        self.topics: dict[str, dict[PeerId, Mapping[str, object]]] = {}
        self.streams: list[asyncio.Task[None]] = []
        self.traffic: Counter[tuple[str, str]] = Counter()
        self._serial = 0

    def next_serial(self) -> int:
        self._serial += 1
        return self._serial

    async def add(self, name: str, *, site: str = "", quota_mb: int = 100, **backup: object) -> Node:
        node = Node(self, name, site, quota_mb, backup)
        self.nodes[node.peer] = node
        await node.engine.apply(PLAN)
        await node.start()
        return node

    async def with_master(self, *workers: str, **settings: object) -> list[Node]:
        nodes = [await self.add("boss", **settings), *[await self.add(name) for name in workers]]
        self.elect(nodes[0])
        return nodes

    def elect(self, *masters: Node, **changes: object) -> None:
        self.cluster = replace(self.cluster, masters=frozenset(node.peer for node in masters), **changes)
        masters[0].wake()

    @staticmethod
    async def until(holds: Callable[[], object]) -> None:
        async with asyncio.timeout(60):
            while not holds():  # noqa: ASYNC110
                await asyncio.sleep(0.005)


@pytest.fixture
async def network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Network]:
    monkeypatch.setattr("kairos_fleet.inventory.publisher.SPREAD", 0)
    monkeypatch.setattr(master, "FIRST_DELAY", 1e9)
    monkeypatch.setattr(master, "LOOK", 0.01)
    monkeypatch.setattr(copying, "FIRST_RETRY", 0.01)
    network = Network(tmp_path)
    yield network
    for node in network.nodes.values():
        await node.stop()
    for task in network.streams:
        task.cancel()
    await asyncio.gather(*network.streams, return_exceptions=True)


@pytest.fixture(autouse=True)
def own_downloads(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the downloads of a failed command out of the developer's cache, and away from other tests."""
    directory = tmp_path_factory.mktemp("cache")
    monkeypatch.setattr("kairos_sdk.host.kept_downloads.cache_directory", lambda: directory)
