"""The job on several machines, whose ledger and streams are in memory. Stores and the registry are real."""

import asyncio
import hashlib
import json
import ssl
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from http.client import HTTPConnection, IncompleteRead

import pytest
from kairos_images import fetcher, library, placement, registry
from kairos_images.catalog import CURRENT, INCOMPLETE, PREVIOUS, Image, key, write_tag
from kairos_images.job import ImagesJob, ImagesService
from kairos_images.settings import NAME, ImageSettings

from kairos_app.api.server import serve_http
from kairos_core import Address, Member, PeerId, Role, Severity, Stream, TransportError
from kairos_core.ledger.entry import MAX_VALUE, pack
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError, OutageError
from kairos_testing.jobs import FakeJobHost, check_job, running
from kairos_testing.peer_services import FakeStream, check_peer_service
from kairos_testing.ports import free_port
from tests.transfers.slow_line import SlowLine
from tests.virtual_clock import virtual_clock

LAYER = b"layer" * 50_000


class Pipe(Stream):
    address = Address("127.0.0.1", 1)

    def __init__(self, me, other, inbox, outbox):
        self.peer, self._me, self._other, self._inbox, self._outbox = other.me.peer, me, other, inbox, outbox

    async def send(self, message):
        self._me.shared.sent[self._me.me.site, self._other.me.site] += len(message)
        self._outbox.put_nowait(message)

    async def receive(self):
        if (message := await self._inbox.get()) is None:
            raise TransportError("the peer closed the stream")
        return message

    async def close(self):
        self._outbox.put_nowait(None)


class Machine(FakeJobHost):
    is_bridge = False

    def __init__(self, cluster, name, quota_mb):
        super().__init__(cluster.directory / name)
        self.shared, self.topics, self.is_bridge = cluster, cluster.topics, name == "laptop"
        site = "office" if self.is_bridge else name[:-1]
        peer, role = PeerId(bytes([len(cluster.machines)]) * 32), None if self.is_bridge else Role.WORKER
        self.me = Member(peer, name, "kairos", role=role, site=site, alive=True)
        self.jobs[NAME], self.power = ImagesJob(ImageSettings(quota_mb=quota_mb)), AsyncExitStack()

    @property
    def library(self):
        return self.jobs[NAME].library()

    @property
    def files(self):
        contents = set()
        for file in (self.state_directory / NAME).glob("*"):
            with suppress(FileNotFoundError):  # the job's thread has just renamed or deleted it
                contents.add(file.read_bytes())
        return contents

    def members(self):
        return [each.me for each in self.shared.machines.values()]

    def signed_values(self, prefix):
        return {name: value for name, value in self.shared.tags.items() if value and name.startswith(prefix)}

    def wake(self):
        for machine in self.shared.machines.values():
            FakeJobHost.wake(machine)

    async def switch(self, *, on):
        await (self.power.enter_async_context(running(self.jobs[NAME], self)) if on else self.power.aclose())
        await asyncio.sleep(0)
        self.me = replace(self.me, alive=on)
        self.wake()

    async def open_stream(self, peer, service):
        [other] = [each for each in self.shared.machines.values() if each.me.peer == peer]
        if not other.me.alive:
            raise TransportError("the peer is offline")
        there, back = asyncio.Queue(), asyncio.Queue()
        self.shared.calls.append(asyncio.create_task(other.serve(Pipe(other, self, there, back))))
        return Pipe(self, other, back, there)

    async def serve(self, stream):
        with suppress(TransportError):
            await ImagesService().serve(stream, self)
        await stream.close()


class Cluster:
    def __init__(self, directory):
        self.directory, self.machines, self.topics, self.tags = directory, {}, {}, {}
        self.sent, self.calls = Counter(), []

    async def add(self, *names, quota_mb=10):
        for name in names:
            self.machines[name] = Machine(self, name, quota_mb)
            await self.machines[name].switch(on=True)
        return [self.machines[name] for name in names]

    async def upload(self, *files):
        laptop = self.machines["laptop"]
        for data in files:
            await laptop.library.fetcher.blobs.upload(blob_of(data), 0, data)
        blobs = tuple(map(blob_of, files))
        return Image(name="acme/shop:1", state=CURRENT, time=1, source=laptop.me.peer, architectures=(), files=blobs)

    def sign(self, **images):
        self.tags[key("kairos", "acme/shop:1")] = write_tag("acme/shop:1", images)
        self.machines["laptop"].wake()

    async def until_held_by(self, *names):
        await until(lambda: {tuple(row["holders"]) for row in self.machines["laptop"].library.listing()} == {names})


def blob_of(data):
    return Blob(hashlib.sha256(data).hexdigest(), len(data))


async def until(condition):
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.005)


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(registry, "PORT", 0)
    cluster = Cluster(tmp_path)
    await cluster.add("laptop")
    yield cluster
    for machine in cluster.machines.values():
        await machine.power.aclose()
    for call in cluster.calls:
        call.cancel()
    await asyncio.gather(*cluster.calls, return_exceptions=True)


@asynccontextmanager
async def registry_of(machine):
    """Serve a machine's registry on a free port, and provide the port."""
    port = free_port()
    async with serve_http(registry.Registry(machine.library.fetcher).app, "127.0.0.1", port, advice=""):
        yield port


async def get(machine, path, method="GET", **headers):
    def request(port):
        connection = HTTPConnection("127.0.0.1", port)
        try:
            connection.request(method, f"/v2/{path}", headers=headers)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    async with registry_of(machine) as port:
        return await asyncio.to_thread(request, port)


def path_of(data, repository="acme/shop"):
    return f"{repository}/blobs/sha256:{blob_of(data).digest}"


async def test_the_list_has_the_peer_ids_of_offline_holders_too(cluster):
    nodes = await cluster.add("home1", "home2")
    cluster.sign(current=await cluster.upload(b"index", LAYER))
    await cluster.until_held_by("home1", "home2")
    await nodes[0].switch(on=False)
    [row] = cluster.machines["laptop"].library.listing()
    assert (row["holders"], row["held_by"]) == (["home2"], [str(each.me.peer) for each in nodes])


async def test_a_new_bridge_reports_a_lost_image_before_its_job_has_seen_the_tag(tmp_path):
    cluster = Cluster(tmp_path)
    [laptop] = await cluster.add("laptop")
    image = Image(
        name="acme/shop:1", state=CURRENT, time=1, source=laptop.me.peer, architectures=(), files=(blob_of(LAYER),)
    )
    cluster.sign(current=image)
    async with laptop.power:
        assert [each.code for each in laptop.jobs[NAME].examine()] == ["image-lost"]


async def test_the_job_and_the_service_conform():
    await check_job(ImagesJob)
    await check_peer_service(ImagesService)


async def test_a_cluster_without_images_has_no_files_and_no_entries(cluster):
    [node] = await cluster.add("office0")
    assert (node.jobs[NAME].is_unused, node.state_directory.exists(), cluster.topics) == (True, False, {})


async def test_a_layer_enters_each_site_once_when_all_nodes_pull_at_the_same_time(cluster):
    nodes = await cluster.add("shop0", "shop1", "ship0", "ship1", "ship2", "office0", "office1")
    cluster.sign(current=await cluster.upload(b"index", LAYER))
    await cluster.until_held_by("shop0", "office0")
    await cluster.machines["laptop"].switch(on=False)
    await asyncio.gather(*(node.library.fetcher.fetch(blob_of(LAYER)) for node in nodes))
    assert all(LAYER in node.files for node in nodes)
    assert sum(size for (one, other), size in cluster.sent.items() if one != other) // len(LAYER) == 2


async def test_a_node_without_the_plugin_delays_a_push_only_briefly(cluster, monkeypatch):
    monkeypatch.setattr(library, "SETTLE", 0.01)
    cluster.machines["office0"] = Machine(cluster, "office0", quota_mb=10)
    await cluster.add("office1", "office2")
    cluster.sign(current=await cluster.upload(b"index"))
    await cluster.until_held_by("office1", "office2")


async def test_a_node_repairs_its_copy_when_a_neighbour_finds_it_damaged(cluster):
    _, far, neighbour = await cluster.add("office0", "shop0", "shop1")
    cluster.sign(current=await cluster.upload(b"index", LAYER))
    await cluster.until_held_by("office0", "shop0")
    far.library.fetcher.store.path(blob_of(LAYER)).write_bytes(LAYER.upper())
    await neighbour.library.fetcher.fetch(blob_of(LAYER))
    assert LAYER in far.files & neighbour.files


async def test_a_layer_is_forwarded_while_it_arrives_and_a_wrong_one_is_never_stored(cluster, monkeypatch):
    monkeypatch.setattr("kairos_sdk.blobs.transfer.WRITE_DELAY", 0)
    layer, nodes = LAYER * 4, await cluster.add("office0", "office1")
    blob, gate, send = blob_of(layer), asyncio.Event(), Pipe.send

    async def stall_near_the_end(pipe, message):
        if pipe._me.is_bridge and cluster.sent["office", "office"] > 3 * len(LAYER):
            await gate.wait()
        await send(pipe, message)

    monkeypatch.setattr(Pipe, "send", stall_near_the_end)
    image = await cluster.upload(b"index", layer)
    cluster.machines["laptop"].library.fetcher.store.path(blob).write_bytes(layer.upper())
    cluster.sign(current=image)
    stores = [node.library.fetcher.store for node in nodes]
    await until(lambda: all(store.received(blob) for store in stores))
    gate.set()
    await until(lambda: len(nodes[0].library.listing()[0]["problems"]) == 2)
    assert not any(store.has(blob) for store in stores)


async def test_a_new_push_does_not_inherit_the_failure_of_a_running_search(cluster, monkeypatch):
    [node] = await cluster.add("office0")
    pushed, searching, signed = await cluster.upload(b"index"), asyncio.Event(), asyncio.Event()
    lost, fetch = replace(pushed, source=PeerId(bytes([9]) * 32)), node.library.fetcher.blobs.fetch

    async def fetch_slowly(*arguments):
        searching.set()
        await signed.wait()
        return await fetch(*arguments)

    monkeypatch.setattr(node.library.fetcher.blobs, "fetch", fetch_slowly)
    cluster.sign(current=lost)
    await searching.wait()
    cluster.sign(current=lost, incomplete=replace(pushed, time=2))
    await until(lambda: len(node.library.listing()) == 2)
    signed.set()
    await until(lambda: (row := node.library.listing()[0])["holders"] or row["problems"])
    assert node.library.listing()[0]["holders"] == ["office0"]


async def test_the_registry_serves_only_what_a_signed_tag_names(cluster):
    [node] = await cluster.add("office0")
    versions = {state: await cluster.upload(state.encode(), LAYER) for state in (INCOMPLETE, CURRENT, PREVIOUS)}
    cluster.sign(**versions)
    await cluster.until_held_by("office0")
    await node.library.fetcher.blobs.upload(blob_of(b"unsigned"), 0, b"unsigned")
    assert await get(node, "acme/shop/manifests/1") == (200, b"current")
    assert await get(node, f"acme/shop/manifests/{versions[PREVIOUS].digest}") == (200, b"previous")
    assert await get(node, path_of(LAYER)) == (200, LAYER)
    for path in ("acme/shop/manifests/2", path_of(b"unsigned"), path_of(LAYER, "other"), "acme/shop/blobs/.."):
        assert (await get(node, path))[0] == 404
    assert (await get(node, "acme/shop/manifests/1", "PUT"))[0] == 405
    assert (await get(node, "acme/shop/manifests/1", Host="rebound.example"))[0] == 400


async def test_a_peer_cannot_read_a_file_that_no_tag_names(cluster, monkeypatch):
    monkeypatch.setattr(fetcher, "TAG_DELAY", 0)
    [blob] = (await cluster.upload(b"unsigned")).files
    request = {"request": "blob", "digest": blob.digest, "size": blob.size, "offset": 0, "length": blob.size}
    await cluster.machines["laptop"].serve(stream := FakeStream([json.dumps(request).encode()]))
    assert stream.sent == [b'{"state": "missing"}']


async def test_a_damaged_layer_is_repaired_and_never_served(cluster, monkeypatch):
    nodes = await cluster.add("office0", "office1")
    cluster.sign(current=await cluster.upload(b"index", LAYER))
    await cluster.until_held_by("office0", "office1")
    await cluster.machines["laptop"].switch(on=False)
    copies = [node.library.fetcher.store.path(blob_of(LAYER)) for node in nodes]
    copies[0].write_bytes(LAYER.upper())
    assert await get(nodes[0], path_of(LAYER)) == (200, LAYER)
    for copy in copies:
        copy.write_bytes(LAYER.upper())
    status, body = await get(nodes[0], path_of(LAYER))
    assert (status, b"no online machine has an intact copy" in body) == (503, True)
    monkeypatch.setattr(registry, "HEADER_TIME", 0)  # as for a slow transfer
    with pytest.raises(IncompleteRead, match="0 bytes read"):
        await get(nodes[1], path_of(LAYER))


async def test_a_tls_greeting_gets_the_answer_after_which_containerd_uses_http(cluster, caplog):
    [node] = await cluster.add("office0")
    cluster.sign(current=await cluster.upload(b"index"))
    await cluster.until_held_by("office0")
    client = ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), hello := ssl.MemoryBIO(), False, "localhost")
    with pytest.raises(ssl.SSLWantReadError):
        client.do_handshake()
    async with registry_of(node) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(hello.read())
        assert (await reader.read()).startswith(b"HTTP/")
        writer.close()
        await writer.wait_closed()
    assert not caplog.records


async def test_a_lost_holder_is_replaced_and_a_removed_image_is_deleted(cluster):
    first, *others = await cluster.add("office0", "office1", "office2")
    cluster.sign(current=await cluster.upload(b"index", LAYER))
    await cluster.until_held_by("office0", "office1")
    await first.switch(on=False)
    await cluster.until_held_by("office1", "office2")
    cluster.sign()
    await until(lambda: not any((node.state_directory / NAME).exists() for node in others))
    assert not cluster.machines["laptop"].files


async def test_a_held_image_is_not_deleted_to_make_room(cluster, monkeypatch):
    monkeypatch.setattr("kairos_sdk.blobs.store.IN_USE", 0)
    [node] = await cluster.add("office0", quota_mb=1)
    cluster.sign(current=await cluster.upload(b"index", LAYER))
    await cluster.until_held_by("office0")
    with pytest.raises(OperationError, match=r"p2p\.images\.quota_mb"):
        await node.library.fetcher.blobs.upload(blob_of(bytes(900_000)), 0, b"")
    assert LAYER in node.files


async def test_a_full_node_is_reported_and_tries_again_later(cluster, monkeypatch):
    monkeypatch.setattr(library, "RETRY", 0.02)
    await cluster.add("office0", "office1")
    [full] = await cluster.add("shop0", quota_mb=1)
    cluster.sign(current=await cluster.upload(b"index", LAYER * 5))
    await cluster.until_held_by("office0", "office1")
    await until(lambda: "shop0: there is no room" in "".join(full.library.listing()[0]["problems"]))
    full.library.fetcher.store.quota *= 2
    monkeypatch.setattr(library, "HOURLY", 1)
    await cluster.until_held_by("office0", "shop0")


async def test_the_doctor_tells_an_offline_holder_from_a_lost_one(cluster):
    [node], laptop = await cluster.add("office0"), cluster.machines["laptop"]
    cluster.sign(current=await cluster.upload(b"index"))
    await cluster.until_held_by("office0")
    assert not laptop.jobs[NAME].examine()
    await node.switch(on=False)
    assert [each.verdict for each in laptop.jobs[NAME].examine()] == [Severity.NOTE]
    del cluster.machines["office0"]
    [finding] = laptop.jobs[NAME].examine()
    assert (finding.verdict, finding.remedy) == (Severity.WRONG, "kairos image push acme/shop:1")
    assert {each.name: each.value for each in laptop.jobs[NAME].metrics()}["images_without_holder"] == 1


async def test_holders_keep_their_files_when_all_entries_have_expired(cluster, monkeypatch):
    monkeypatch.setattr("kairos_sdk.blobs.store.KEEP_UNPINNED", 0)
    nodes = await cluster.add("office0", "office1")
    cluster.sign(current=await cluster.upload(b"index", LAYER))
    await cluster.until_held_by("office0", "office1")
    cluster.topics.clear()
    for node in nodes:
        node.library._reconcile()
        node.library.fetcher.store.sweep()
    assert all(LAYER in node.files for node in nodes)
    await cluster.until_held_by("office0", "office1")


async def test_after_a_blackout_the_nodes_that_have_an_image_hold_it_again(cluster):
    holders = await cluster.add("office1", "office2")
    cluster.sign(current=await cluster.upload(b"index", LAYER))
    await cluster.until_held_by("office1", "office2")
    for node in holders:
        await node.switch(on=False)
    cluster.topics.clear()
    await holders[0].switch(on=True)
    await until(lambda: cluster.topics.get(NAME))
    assert [len(entry["held"]) for entry in cluster.topics[NAME].values()] == [1]


async def test_a_copy_is_deleted_only_while_two_other_nodes_hold_the_image(cluster, monkeypatch):
    monkeypatch.setattr("kairos_sdk.blobs.store.KEEP_UNPINNED", 0)
    _, second, third = await cluster.add("office0", "office1", "office2")
    cluster.sign(current=await cluster.upload(b"index", LAYER))
    await cluster.until_held_by("office0", "office1")
    await third.library.fetcher.fetch(blob_of(LAYER))
    entries = cluster.topics[NAME]
    for entry, is_kept in (({"held": []}, True), (entries[second.me.peer], False)):
        entries[second.me.peer] = entry
        third.library._reconcile()
        third.library.fetcher.store.sweep()
        assert (LAYER in third.files) is is_kept


async def test_an_image_that_a_full_entry_cannot_list_is_not_reported_as_lost(cluster, monkeypatch):
    monkeypatch.setattr(library, "MAX_HELD", 1)
    monkeypatch.setattr(placement, "MAX_HELD", 1)
    (node,) = await cluster.add("home1")
    cluster.tags[key("kairos", "other:1")] = write_tag("other:1", {CURRENT: await cluster.upload(b"other")})
    cluster.sign(current=await cluster.upload(b"index"))
    await until(lambda: {b"index", b"other"} <= node.files and node.published(NAME)[node.me.peer]["held"])
    await until(lambda: [each.code for each in node.library.examine()] == ["too-many-images"])
    assert {each.name: each.value for each in node.library.metrics()}["images_without_holder"] == 0


async def test_a_change_that_concerns_no_image_costs_no_look_at_the_files(cluster, monkeypatch):
    (node,) = await cluster.add("home1")
    cluster.sign(current=await cluster.upload(b"index"))
    await cluster.until_held_by("home1")
    node.library._follow_ledger()
    looked_at = []
    monkeypatch.setattr(node.library.fetcher.store, "has", lambda blob: looked_at.append(blob) or True)
    node.library._follow_ledger()
    assert not looked_at
    node.me = replace(node.me, site="elsewhere")
    node.library._follow_ledger()
    assert looked_at


def test_the_largest_entry_fits_into_the_ledger():
    problems = {f"{number:012}-{2**40}": "x" * library.MAX_TEXT for number in range(library.MAX_PROBLEMS)}
    assert len(pack({"held": ["a" * 12] * placement.MAX_HELD, "problems": problems})) <= MAX_VALUE


@pytest.mark.parametrize("outage", [3, 3600])
async def test_a_push_continues_on_the_same_node_after_an_outage(cluster, outage):
    layer = bytes(4_000_000)
    with virtual_clock():
        first, *_ = await cluster.add("shop1", "shop2", "shop3")
        laptop = cluster.machines["laptop"].library
        line = SlowLine(cluster.machines.values())
        image = replace(await cluster.upload(b"index", layer), state=INCOMPLETE)
        cluster.sign(**{INCOMPLETE: image})
        await asyncio.sleep(60)
        assert 0 < (await laptop.progress(image.files[0].digest)).done < len(layer) / 2
        await line.cut_after(len(layer) / 2)
        await asyncio.sleep(outage)
        assert (await laptop.progress(image.files[0].digest)).is_waiting
        assert first.library.listing()[0]["problems"] == []
        line.restore(last=first)
        await asyncio.sleep(200)
        assert laptop.listing()[0]["holders"] == ["shop1", "shop2"]
        assert line.carried < 1.05 * len(layer)


async def test_a_source_that_returns_during_a_search_is_not_taken_for_a_lost_file(cluster):
    with virtual_clock():
        first, _ = await cluster.add("shop1", "shop2")
        line = SlowLine(cluster.machines.values())
        await line.cut_after(0)
        cluster.sign(**{INCOMPLETE: replace(await cluster.upload(LAYER), state=INCOMPLETE)})
        await asyncio.sleep(10)
        asyncio.get_running_loop().call_later(0.05, line.restore)
        with pytest.raises(OutageError):
            await first.library.fetcher.fetch(blob_of(LAYER))
