"""Files between peers: verified, resumable, within a quota, and fetched once per site."""

from __future__ import annotations

import asyncio
import itertools
import os
import shutil
import time
import tracemalloc
from contextlib import suppress

import pytest
from kairos_fleet.messages import ask

from kairos_core import KairosError, TransportError
from kairos_sdk.blobs import transfer
from kairos_sdk.blobs.store import KEEP_UNPINNED
from kairos_sdk.blobs.transfer import CHUNK
from kairos_sdk.errors import OperationError
from kairos_sdk.peers import messages
from tests.virtual_clock import virtual_clock

DATA = os.urandom(8 * CHUNK + 5)


def break_after(pieces: int, change=lambda message: message):
    count = itertools.count()

    def tamper(message: bytes) -> bytes:
        if next(count) > pieces:
            raise TransportError("the cable was pulled")
        return change(message)

    return tamper


def lie(message: bytes) -> bytes:
    return bytes(CHUNK) if len(message) == CHUNK else message


async def test_a_transfer_resumes_after_a_restart(network) -> None:
    source, target = await network.add("source"), await network.add("target")
    blob, source.tamper = source.put(DATA), break_after(5)
    with pytest.raises(OperationError, match="source: the stream has ended"):
        await target.blobs.fetch(blob, [source.peer])
    assert not target.store.has(blob)
    await target.stop()
    await target.start()
    source.tamper = bytes
    assert (await target.blobs.fetch(blob, [source.peer])).read_bytes() == DATA
    assert network.traffic["source", "target"] < len(DATA) + 100


@pytest.mark.parametrize(
    ("tamper", "reason"),
    [
        (lambda: lie, "does not match the hash"),
        (lambda: break_after(3, lie), "the stream has ended"),
        (lambda: lambda message: message[:100], "with the wrong size"),
        (lambda: lambda message: b"[" * 100_000, "malformed"),
        (lambda: lambda message: b'{"error": "\\u001b[2J"}', r"liar: \?\[2J"),
    ],
)
async def test_a_peer_that_serves_wrong_data_is_reported_and_the_next_is_used(network, tamper, reason) -> None:
    liar, honest, target = [await network.add(name) for name in ("liar", "honest", "target")]
    blob, liar.tamper = liar.put(DATA), tamper()
    with pytest.raises(OperationError, match=reason):
        await target.blobs.fetch(blob, [liar.peer])
    assert not target.store.has(blob)
    honest.put(DATA)
    assert (await target.blobs.fetch(blob, [liar.peer, honest.peer])).read_bytes() == DATA


async def test_a_download_switches_from_a_slow_peer_to_the_next_one(network, monkeypatch) -> None:
    async def trickle(stream, request):
        await messages.send(stream, {"state": "complete"})
        await asyncio.sleep(0.6)
        await stream.send(DATA[request["offset"] :][:CHUNK])
        await asyncio.Future()

    monkeypatch.setattr(transfer, "SOURCE_TURN", 0.5)
    slow, fast, target = [await network.add(name) for name in ("slow", "fast", "target")]
    slow.fleet.handlers["blob"] = trickle
    async with asyncio.timeout(messages.TIMEOUT - 1):
        assert (await target.blobs.fetch(fast.put(DATA), [slow.peer, fast.peer])).read_bytes() == DATA


async def test_a_failed_download_names_each_peer_that_could_not_supply_the_file(network, monkeypatch) -> None:
    off, empty, silent, target = [await network.add(name) for name in ("off", "empty", "silent", "target")]
    blob = off.put(DATA)
    await off.stop()
    with pytest.raises(OperationError, match="empty: it does not have the file; off: it does not answer"):
        await target.blobs.fetch(blob, [off.peer, empty.peer])
    monkeypatch.setattr(messages, "TIMEOUT", 0.05)
    silent.fleet.handlers["blob"] = lambda *_: asyncio.Future()
    with pytest.raises(OperationError, match="silent: the peer sent nothing"):
        await target.blobs.fetch(blob, [silent.peer])


async def test_a_file_that_was_damaged_on_the_disk_is_fetched_again(network) -> None:
    source, target = await network.add("source"), await network.add("target")
    blob = source.put(DATA)
    target.store.path(target.put(DATA)).write_bytes(DATA[::-1])
    assert (await target.blobs.fetch(blob, [source.peer])).read_bytes() == DATA


async def test_concurrent_transfers_stay_within_the_quota(network) -> None:
    source, target = await network.add("source"), await network.add("target", quota_mb=2)
    blobs = [source.put(DATA), source.put(DATA[::-1])]
    fetches = [target.blobs.fetch(blob, [source.peer], is_temporary=False) for blob in blobs]
    (error,) = [each for each in await asyncio.gather(*fetches, return_exceptions=True) if isinstance(each, Exception)]
    assert str(error) == "there is no room for 1.0 MB within the quota of 2.0 MB. Raise p2p.fleet.quota_mb"
    for blob in blobs:  # an administrator's download may exceed the quota
        await target.blobs.fetch(blob, [source.peer])


async def test_a_background_transfer_is_rate_limited(network, monkeypatch) -> None:
    monkeypatch.setattr("kairos_fleet.storage.BACKGROUND_SPEED", 4 * len(DATA))
    source, target = await network.add("source"), await network.add("target")
    began = time.monotonic()
    await target.blobs.fetch(source.put(DATA), [source.peer], is_temporary=False)
    assert time.monotonic() - began >= 0.25


async def test_a_transfer_leaves_a_tenth_of_the_disk_free(network, monkeypatch) -> None:
    source, target = await network.add("source"), await network.add("target")
    usage = shutil.disk_usage("/")._replace(total=100_000_000, free=10_500_000)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    with pytest.raises(OperationError, match=r"the disk is almost full. Free 548.6 kB"):
        await target.blobs.fetch(source.put(DATA), [source.peer])
    assert not network.traffic


async def test_only_old_files_that_are_no_longer_in_use_are_deleted(network) -> None:
    node = await network.add("node")
    pinned, old, new = node.put(b"pinned"), node.put(b"old"), node.put(b"new")
    node.store.pins.append(lambda: [pinned.digest])
    for blob in (pinned, old):
        os.utime(node.store.path(blob), (0, time.time() - KEEP_UNPINNED - 1))
    node.store.sweep()
    assert [node.store.has(blob) for blob in (pinned, old, new)] == [True, False, True]


async def test_a_file_is_sent_only_once_to_a_site_with_several_nodes(network, monkeypatch) -> None:
    monkeypatch.setattr(transfer, "SITE_POLL", 0.01)
    source = await network.add("source", site="home")
    shop = [await network.add(f"shop-{number}", site="shop") for number in range(4)]
    blob, others = source.put(DATA), [node.peer for node in shop]
    paths = await asyncio.gather(*[node.blobs.fetch(blob, [source.peer], others=others) for node in shop])
    assert all(path.read_bytes() == DATA for path in paths)
    assert sum(size for (sender, _), size in network.traffic.items() if sender == "source") < 1.01 * len(DATA)


async def test_a_node_asks_its_neighbour_for_a_file_twice_a_second(network) -> None:
    async def download_time(node):
        began = time.monotonic()
        await node.blobs.fetch(blob, [source.peer], others=[each.peer for each in shop])
        return time.monotonic() - began

    with virtual_clock():
        source = await network.add("source", site="home")
        shop = [await network.add(f"shop-{number}", site="shop") for number in range(2)]
        blob = source.put(DATA)
        seconds = await asyncio.gather(*map(download_time, shop))
    assert sorted(seconds) == pytest.approx([0, 0.5], abs=0.01)


async def test_a_node_fetches_from_another_site_if_its_neighbours_make_no_progress(network, monkeypatch) -> None:
    monkeypatch.setattr(transfer, "SITE_POLL", 0.01)
    monkeypatch.setattr(transfer, "SITE_PATIENCE", 0.05)
    source = await network.add("source", site="home")
    shop = [await network.add(f"shop-{number}", site="shop") for number in range(2)]
    for node in shop:
        blob = source.put(b"the same file")
        await node.blobs.fetch(blob, [source.peer], others=[each.peer for each in shop])
        node.store.remove(blob)
    assert all(network.traffic["source", node.me.name] for node in shop)


async def test_a_download_prefers_a_peer_at_the_same_site(network) -> None:
    far, near, target = [await network.add(name, site=name[:3]) for name in ("far", "near-1", "near-2")]
    near.put(DATA)
    await target.blobs.fetch(far.put(DATA), [far.peer, near.peer])
    assert list(network.traffic) == [("near-1", "near-2")]


async def test_serving_a_large_file_needs_little_memory(network) -> None:
    source, target = await network.add("source"), await network.add("target")
    blob, stream = source.put(DATA * 16), await target.open_stream(source.peer, "fleet")
    source.tamper = lambda _: b""
    request = {"digest": blob.digest, "size": blob.size, "offset": 0, "length": blob.size}
    first = await target.open_stream(source.peer, "fleet")
    await source.blobs.serve(first.other, request)  # it starts threads and imports modules, which must not count
    tracemalloc.start()
    try:
        await source.blobs.serve(stream.other, request)
        assert tracemalloc.get_traced_memory()[1] < 8 * CHUNK
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "change",
    [
        {"digest": "../masters.json"},
        {"digest": 7},
        {"size": True},
        {"offset": -1},
        {"length": 1 << 50},
        {"request": []},
        {"nonce": 7},
        {"nonce": "\ud800"},
        {"nonce": "0" * 65},
    ],
)
async def test_an_invalid_request_gets_no_data(network, change) -> None:
    source, caller = await network.add("source"), await network.add("caller")
    blob = source.put(DATA)
    request = {"request": "blob", "digest": blob.digest, "size": blob.size, "offset": 0, "length": 1, **change}
    with pytest.raises(KairosError):
        await ask(caller, source.peer, request)
    with suppress(KairosError):
        await asyncio.gather(*network.streams)  # raises any other exception of the service


async def test_a_download_abandons_a_slow_peer_even_after_a_hash_mismatch(network, monkeypatch) -> None:
    async def trickle(stream, request):
        await messages.send(stream, {"state": "complete"})
        if request["offset"]:
            return await stream.send(DATA[request["offset"] :])
        await asyncio.sleep(0.6)
        await stream.send(bytes(CHUNK))
        return await asyncio.Future()

    monkeypatch.setattr(transfer, "SOURCE_TURN", 0.25)
    slow, honest, target = [await network.add(name) for name in ("slow", "honest", "target")]
    blob, slow.fleet.handlers["blob"] = honest.put(DATA), trickle
    target.store.directory.mkdir(parents=True, exist_ok=True)
    await target.store.append(blob, bytes(8 * CHUNK))
    async with asyncio.timeout(messages.TIMEOUT - 1):
        assert (await target.blobs.fetch(blob, [slow.peer, honest.peer])).read_bytes() == DATA


async def test_a_download_stops_using_a_peer_that_sent_a_wrong_file_in_several_parts(network, monkeypatch) -> None:
    monkeypatch.setattr(transfer, "SOURCE_TURN", 0)
    liar, honest, target = [await network.add(name) for name in ("liar", "honest", "target")]
    blob, liar.tamper = liar.put(DATA), lie
    honest.put(DATA)
    async with asyncio.timeout(60):
        assert (await target.blobs.fetch(blob, [liar.peer, honest.peer])).read_bytes() == DATA
    assert network.traffic["liar", "target"] < 6 * len(DATA)


@pytest.mark.parametrize("data", [b"small", DATA], ids=["small", "large"])
async def test_a_holder_proves_a_sample_without_sending_its_bytes(network, data) -> None:
    master = await network.add("master")
    holder = await network.add("holder")
    blob = master.put(data)
    holder.put(data)
    await master.blobs.check_sample(blob, holder.peer)
    assert network.traffic["holder", "master"] < 120
    holder.store.path(blob).write_bytes(bytes(blob.size))
    with pytest.raises(KairosError, match="does not match the hash"):
        await master.blobs.check_sample(blob, holder.peer)
    holder.store.remove(blob)
    with pytest.raises(KairosError, match="does not have the file"):
        await master.blobs.check_sample(blob, holder.peer)


async def test_an_earlier_answer_does_not_pass_a_check(network) -> None:
    master = await network.add("master")
    holder = await network.add("holder")
    blob = master.put(b"small, so that each sample is the whole file")
    holder.put(master.store.path(blob).read_bytes())
    answers = []
    holder.tamper = lambda message: answers.append(message) or answers[0]
    await master.blobs.check_sample(blob, holder.peer)
    with pytest.raises(KairosError, match="does not match the hash"):
        await master.blobs.check_sample(blob, holder.peer)


async def test_a_peer_hashes_only_a_limited_part_for_one_request(network, monkeypatch) -> None:
    monkeypatch.setattr(transfer, "MAX_PROVEN", CHUNK)
    master = await network.add("master")
    holder = await network.add("holder")
    blob = holder.put(DATA)
    proofs = [await master.blobs.ask_proof(blob, holder.peer, range(size), "nonce") for size in (CHUNK, CHUNK + 1)]
    assert [each.is_read for each in proofs] == [False, True]
