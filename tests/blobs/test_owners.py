"""Each plugin has its own store and peer service, with its own quota and readers."""

import asyncio
import hashlib
import os
import re
import shutil
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from kairos_core import Address, Identity, KairosError, Member, Stream
from kairos_sdk.blobs import store as store_module
from kairos_sdk.blobs.store import IN_USE, Blob, BlobStore
from kairos_sdk.blobs.transfer import CHUNK, SWEEP_DELAY, SWEEP_INTERVAL, Blobs
from kairos_sdk.errors import OperationError
from kairos_sdk.peers.messages import answer
from kairos_testing.jobs import FakeJobHost, running


class Pipe(Stream):
    address = Address("127.0.0.1", 1)

    def __init__(self, peer, inbox, outbox):
        self.peer, self.receive, self.send = peer, inbox.get, outbox.put

    send = receive = None

    async def close(self):
        await self.send(b"")


class Node(FakeJobHost):
    def __init__(self, directory, nodes):
        super().__init__(directory)
        self.peer = Identity(hashlib.sha256(directory.name.encode()).digest()).peer_id
        self.me, self.nodes, self.services, self.tasks = Member(self.peer, directory.name, "kairos"), nodes, {}, []
        nodes[self.peer] = self

    def members(self):
        return [node.me for node in self.nodes.values()]

    def own(self, service, quota=10**8, may_read=lambda *_: True):
        store = BlobStore(self.state_directory / service, quota, setting=f"{service}.quota")
        blobs = Blobs(self, store, service=service, may_read=may_read)
        self.services[service] = lambda stream: answer(stream, partial(blobs.serve, stream))
        return blobs

    async def open_stream(self, peer, service):
        there, back = asyncio.Queue(), asyncio.Queue()
        far = Pipe(self.peer, there, back)
        self.tasks.append(asyncio.create_task(self.nodes[peer].services[service](far)))
        return Pipe(peer, back, there)


@pytest.fixture
async def nodes(tmp_path):
    known = {}
    yield [Node(tmp_path / name, known) for name in ("one", "two", "three")]
    with suppress(KairosError):
        await asyncio.gather(*(task for node in known.values() for task in node.tasks))


async def put(blobs, size):
    data = os.urandom(size)
    blob = Blob(hashlib.sha256(data).hexdigest(), size)
    await blobs.upload(blob, 0, data)
    return blob


async def test_a_peer_gets_only_the_files_that_the_owner_allows(nodes):
    one, two, three = nodes
    blob = await put(one.own("volumes", may_read=lambda peer, _: peer == two.peer), 100)
    one.own("images")
    await two.own("volumes").fetch(blob, [one.peer])
    for blobs in (three.own("volumes"), two.own("images")):
        with pytest.raises(OperationError, match="one: it does not have the file"):
            await blobs.fetch(blob, [one.peer])


async def test_a_full_store_deletes_only_its_own_oldest_unpinned_file(nodes):
    volumes, images = nodes[0].own("volumes"), nodes[0].own("images", quota=3000)
    files = [(each, await put(each, 1000)) for each in (volumes, images, images, images)]
    images.store.pins.append(lambda: {files[1][1].digest})
    with pytest.raises(OperationError, match=r"within the quota of 3.0 kB. Raise images\.quota"):
        await put(images, 1000)
    for number, (owner, blob) in enumerate(files):
        os.utime(owner.store.path(blob), (0, time.time() - 2 * IN_USE + number))
    await put(images, 1000)
    assert [owner.store.has(blob) for owner, blob in files] == [True, True, False, True]


async def test_the_total_follows_each_change_without_reading_the_directory(nodes, monkeypatch, tmp_path):
    source, target = nodes[0].own("files"), nodes[1].own("files")
    first, second = await put(source, 20 * CHUNK + 1), await put(target, 500)
    with monkeypatch.context() as patch:
        patch.delattr(os, "listdir")
        patch.delattr(store_module, "file_digest")  # a download is hashed while it arrives
        await target.fetch(first, [nodes[0].peer])
        with pytest.raises(OperationError, match="does not match"):
            await target.upload(Blob("0" * 64, 3), 0, b"abc")
        await target.upload(Blob("1" * 64, 9), 0, b"abc")
        for _ in range(2):
            (tmp_path / "file").write_bytes(b"12345")
            await target.store.add(Blob("2" * 64, 5), tmp_path / "file")
        target.store.remove(second)
        assert target.store.used == first.size + 3 + 5
    assert BlobStore(target.store.directory, 0).used == target.store.used


async def test_stores_on_one_disk_together_leave_the_reserve_free(nodes, monkeypatch, tmp_path):
    def usage(_):
        return real._replace(total=10_000, free=2500 - sum(each.stat().st_size for each in tmp_path.rglob("*.part")))

    real, blob = shutil.disk_usage(tmp_path), Blob("0" * 64, 1000)
    monkeypatch.setattr(shutil, "disk_usage", usage)
    volumes, images = nodes[0].own("volumes").store, nodes[0].own("images").store
    with volumes.reserve(blob), images.reserve(blob):
        await volumes.append(blob, bytes(1000))
        with pytest.raises(OperationError, match=r"the disk is almost full\. Free 0\.5 kB"):
            await images.append(blob, bytes(1000))


async def test_many_files_use_one_stream_until_a_request_fails(nodes):
    one, two, _ = nodes
    source, target = one.own("files"), two.own("files")
    async with target.client.keep_open():
        for size in (1, CHUNK + 1, 100):
            await target.fetch(await put(source, size), [one.peer])
        with pytest.raises(OperationError, match="does not have the file"):
            await target.fetch(Blob("0" * 64, 1), [one.peer])
        assert len(two.tasks) == 1
        await target.fetch(await put(source, 5), [one.peer])
    assert len(two.tasks) == 2
    await asyncio.wait(two.tasks)  # the streams are closed


async def test_simultaneous_downloads_share_the_speed(nodes):
    source, target = nodes[0].own("files"), nodes[1].own("files")
    blobs, began = [await put(source, 1000) for _ in range(4)], time.monotonic()
    await asyncio.gather(*(target.fetch(blob, [nodes[0].peer], speed=20_000) for blob in blobs))
    assert time.monotonic() - began >= 0.19


async def test_the_example_in_the_manual_copies_a_file(nodes):
    example, manual = {}, Path(__file__).parents[2] / "docs/reference/services.md"
    blocks = re.findall(r"```python\n(.*?)```", manual.read_text(), re.DOTALL)
    [code] = [each for each in blocks if "class Photos(" in each]
    exec(code, example)
    (one, two, _), source, target = nodes, example["Photos"](), example["Photos"]()
    one.jobs["photos"], one.services["photos"] = source, partial(example["PhotoService"]().serve, host=one)
    async with running(source, one), running(target, two):
        await asyncio.sleep(0)
        source.readers.add(two.peer)
        blob = await put(source.blobs, 100)
        assert (await target.copy(blob, [one.peer])).read_bytes() == source.blobs.store.path(blob).read_bytes()


async def test_a_sweep_leaves_the_access_time_of_the_directory_alone(nodes):
    blobs = nodes[0].own("images")
    blob = await put(blobs, 100)
    os.utime(blobs.store.directory, (1, 2))  # read before its last change, so that Linux would update the time
    blobs.store.sweep()
    assert blobs.store.directory.stat().st_atime == 1
    assert blobs.store.has(blob)


async def test_each_sweep_waits_while_the_node_catches_up_but_not_for_a_whole_interval(nodes, monkeypatch):
    blobs = nodes[0].own("images")
    blob = await put(blobs, 100)
    os.utime(blobs.store.path(blob), (0, 0))
    catching_up = iter([True, False, True])  # a start, an ordinary hour, and a suspend
    monkeypatch.setattr(Node, "is_catching_up", property(lambda _: next(catching_up)))
    pauses = []

    async def sleep(seconds):
        pauses.append((seconds, blobs.store.has(blob)))
        if len(pauses) == 4:
            raise asyncio.CancelledError

    with monkeypatch.context() as patched:
        patched.setattr(asyncio, "sleep", sleep)
        with pytest.raises(asyncio.CancelledError):
            await blobs.run()
    assert pauses == [(SWEEP_DELAY, True), (SWEEP_INTERVAL, False), (SWEEP_INTERVAL, False), (SWEEP_DELAY, False)]
