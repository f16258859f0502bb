"""The store against a real directory and the real SeaweedFS, over TLS."""

import asyncio
import hashlib
import os
import re
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from kairos_core import Identity
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite.destination import parse_destination
from kairos_sdk.offsite.index import Index, IndexKey, list_clusters, read_index, write_index
from kairos_sdk.offsite.pacing import Pacer
from kairos_sdk.offsite.s3 import PART, Bucket
from kairos_sdk.offsite.s3_client import Request
from kairos_sdk.offsite.store import Store, StoredFile
from kairos_sdk.offsite.worker import Worker
from kairos_testing.seaweedfs import KEEPING_BUCKET, SeaweedFS

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with SeaweedFS.on_loopback(tmp_path_factory.mktemp("seaweedfs"), tls=True) as server:
        yield server


def sparse(path, size):
    with path.open("wb") as file:
        file.truncate(size)
    return path


def peak_memory(store):
    return 1024 * int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{store._process.pid}/status").read_text())[1])


async def check_store(destination, tmp_path):
    source = tmp_path / "source"
    source.write_bytes(os.urandom(300_000))
    name = "a/b c+d%20ü&=/file"
    async with Store(destination) as store:
        assert await store.files() == {}
        await store.check()
        await store.write(name, b"old")
        stored = await store.put(name, source)
        assert stored == StoredFile(300_000, hashlib.sha256(source.read_bytes()).hexdigest())
        await store.write("ab/empty", b"")
        assert await store.files() == {name: 300_000, "ab/empty": 0}
        assert await store.files("a") == {name: 300_000}
        assert await store.directories("a") == ["b c+d%20ü&="]
        assert await store.read("ab/empty", 9) == b""
        assert await store.read(name, 9) is None
        for wrong in (source, sparse(tmp_path / "empty", 0)):
            with pytest.raises(OperationError, match="does not match its hash"):
                await store.put(name, wrong, sha256="0" * 64)
        await store.get(name, tmp_path / "new/copy", stored)
        assert (tmp_path / "new/copy").read_bytes() == source.read_bytes()
        with pytest.raises(OperationError, match="is damaged"):
            await store.get(name, tmp_path / "new/other", replace(stored, sha256="0" * 64))
        assert os.listdir(tmp_path / "new") == ["copy"]
        await store.delete(name)
        await store.delete(name)
        assert not await store.verify(name, stored)
        with pytest.raises(OperationError, match="is missing"):
            await store.get(name, tmp_path / "new/other", stored)


async def test_a_directory_and_a_bucket_behave_alike(server, tmp_path):
    (tmp_path / "nas").mkdir()
    await check_store(parse_destination(str(tmp_path / "nas")), tmp_path)
    async with Store(server.destination("alike/x2")) as neighbour:
        await neighbour.write("file", b"")
    await check_store(server.destination("/alike//x/"), tmp_path)


async def test_wrong_credentials_and_a_missing_bucket_are_named(server):
    good = server.destination()
    for destination, message in (
        (replace(good, access_key="UNKNOWN"), "does not know the access key"),
        (replace(good, secret_key="mistyped"), "secret of the access key is wrong"),
        (server.destination(user="reader"), "that the key has s3:PutObject"),
    ):
        async with Store(destination) as store:
            with pytest.raises(OperationError, match=message) as error:
                await store.check()
        assert destination.secret_key not in str(error.value)
    async with Store(replace(good, url="s3://missing")) as store:
        with pytest.raises(OperationError, match="the bucket does not exist"):
            await store.check()


async def test_the_refusal_of_a_large_upload_arrives_although_the_server_does_not_read_it(server, tmp_path):
    async with Store(server.destination(user="reader")) as store:
        with pytest.raises(OperationError, match="that the key has s3:PutObject"):
            await store.put("file", sparse(tmp_path / "source", PART))


async def test_a_key_that_cannot_delete_keeps_a_copy_even_with_a_wrong_clock(server):
    operator = Identity(b"o" * 32)
    key = IndexKey.derive(operator)
    async with Store(server.destination(bucket=KEEPING_BUCKET), clock=lambda: time.time() - 86400) as store:
        await store.check(delete=False)
        index = Index(cluster_uid="a", kind="k", time=1, files={"cluster-a/x": await store.write("cluster-a/x", b"x")})
        newest = await write_index(store, index, key, await write_index(store, index, key, None))
        assert await list_clusters(store) == ["a"]
        assert (await read_index(store, "a", "k", [operator])).index == newest
        with pytest.raises(OperationError, match="that the key has s3:DeleteObject"):
            await store.delete("cluster-a/x")
        for part in ("cmdline", "environ"):
            assert store.destination.secret_key not in Path(f"/proc/{store._process.pid}/{part}").read_text()


async def test_a_killed_upload_leaves_the_old_file_and_the_next_one_frees_its_parts(server, tmp_path):
    client = Bucket(server.destination(), Pacer(0, lambda: None)).client

    def incomplete():
        return client.document(Request("GET", query={"uploads": "", "prefix": "killed/"})).findall("Upload")

    source = sparse(tmp_path / "source", PART + 1)
    async with Store(server.destination("killed"), limit_mbit=1) as store:
        old = await store.write("cluster-a/file", b"old")
        upload = asyncio.create_task(store.put("cluster-a/file", source))
        while not incomplete() and not upload.done():  # noqa: ASYNC110 - the server has no events
            await asyncio.sleep(0.05)
        store._process.kill()
        with pytest.raises(OperationError, match="has ended"):
            await upload
        assert await store.verify("cluster-a/file", old)
    async with Store(server.destination("killed")) as store:
        assert await store.verify("cluster-a/file", await store.put("cluster-a/file", source))
    assert not incomplete()
    client.close()


async def test_an_upload_sends_only_the_parts_that_an_interrupted_one_has_not_stored(server, monkeypatch):
    size = 5 << 20
    monkeypatch.setattr("kairos_sdk.offsite.s3.PART", size)
    sent = []
    pacer = Pacer(0, lambda: None)
    pacer.sent = sent.append
    worker = Worker(server.destination("resumed"), pacer)
    with closing(worker._open_bucket().client) as client:
        upload_id = client.document(Request("POST", "resumed/a/file", {"uploads": ""})).findtext("UploadId")
        for number, part in (("1", bytes(size)), ("2", b"?" * size)):
            client.send(Request("PUT", "resumed/a/file", {"uploadId": upload_id, "partNumber": number}, part))
        sent.clear()
        stored, _ = worker.answer({"action": "write", "name": "a/file", "clock_offset": 0}, bytes(3 * size))
    assert sum(sent) // size == 2
    async with Store(server.destination("resumed")) as store:
        assert await store.verify("a/file", StoredFile(*stored))


@pytest.mark.thorough
async def test_memory_does_not_grow_with_the_size_of_a_file(server, tmp_path):
    peaks = []
    async with Store(server.destination("large")) as store:
        for parts in (3, 10):
            assert await store.verify("file", await store.put("file", sparse(tmp_path / "source", parts * PART)))
            peaks.append(peak_memory(store))
    assert peaks[1] - peaks[0] < 1.5 * PART
    assert peaks[1] < 150e6, peaks


@pytest.mark.thorough
async def test_a_listing_has_all_of_its_pages(server):
    names = [f"{number % 3}/{number:04d} +" for number in range(1010)]
    async with Store(server.destination("paged")) as store:
        for name in names:
            await store.write(name, b"")
        assert list(await store.files()) == sorted(names)
