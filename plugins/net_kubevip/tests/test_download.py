import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from hashlib import sha256
from pathlib import Path

import pytest
from kairos_net_kubevip import download
from kairos_net_kubevip.download import fetch_manifest

from kairos_core import NetworkError

MANIFEST = "kind: ClusterRole\nmetadata:\n  name: theirs\n"


@asynccontextmanager
async def server(body: bytes, status: str = "200 OK") -> AsyncIterator[str]:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(f"HTTP/1.1 {status}\r\nConnection: close\r\n\r\n".encode() + body)
        writer.close()

    listening = await asyncio.start_server(answer, "127.0.0.1", 0)
    async with listening:
        yield f"http://127.0.0.1:{listening.sockets[0].getsockname()[1]}/rbac.yaml"


async def test_a_manifest_is_fetched_by_http(tmp_path: Path) -> None:
    async with server(MANIFEST.encode()) as url:
        assert await fetch_manifest(url, tmp_path) == MANIFEST


async def test_a_manifest_is_read_from_a_file(tmp_path: Path) -> None:
    source = tmp_path / "mine.yaml"
    source.write_text(MANIFEST)
    assert await fetch_manifest(source.as_uri(), tmp_path) == MANIFEST


async def test_the_saved_manifest_is_used_if_the_server_is_unreachable(tmp_path: Path) -> None:
    async with server(MANIFEST.encode()) as url:
        await fetch_manifest(url, tmp_path)
    assert await fetch_manifest(url, tmp_path) == MANIFEST


async def test_the_download_fails_if_the_server_is_unreachable_and_no_copy_exists(tmp_path: Path) -> None:
    async with server(b"") as url:
        pass
    with pytest.raises(NetworkError, match=rf"cannot fetch the manifest {url}: .*refused.*kubevip\.manifest_url"):
        await fetch_manifest(url, tmp_path)


async def test_a_manifest_url_that_is_not_found_is_an_error(tmp_path: Path) -> None:
    async with server(b"", "404 Not Found") as url:
        with pytest.raises(NetworkError, match="404"):
            await fetch_manifest(url, tmp_path)


@pytest.mark.parametrize(
    "body", [b"<html><a:b></html>", b"\xff\xfe", b"", b"just words", b"- a list", b"a: [", b"x: 1"]
)
async def test_a_download_that_is_not_a_manifest_is_rejected(body: bytes, tmp_path: Path) -> None:
    async with server(body) as url:
        with pytest.raises(NetworkError, match=r"is not (YAML|a Kubernetes manifest)"):
            await fetch_manifest(url, tmp_path)


async def test_an_oversized_manifest_is_rejected(tmp_path: Path) -> None:
    async with server(b"#" * (download.MAX_SIZE + 1)) as url:
        with pytest.raises(NetworkError, match="larger than 1 MB"):
            await fetch_manifest(url, tmp_path)


async def test_only_a_download_or_a_copy_with_the_pinned_digest_is_used(tmp_path: Path) -> None:
    source = tmp_path / "mine.yaml"
    digest = sha256(MANIFEST.encode()).hexdigest()
    for content in (MANIFEST, "kind: Changed\n"):
        source.write_text(content)
        assert await fetch_manifest(source.as_uri(), tmp_path, digest) == MANIFEST
    with pytest.raises(NetworkError, match=r"but kubevip\.manifest_sha256 is a{64}"):
        await fetch_manifest(source.as_uri(), tmp_path, "a" * 64)
