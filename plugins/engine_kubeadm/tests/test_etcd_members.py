"""Members are listed and removed through etcd's JSON gateway, which sends its answers in chunks."""

import asyncio
import json
import re
from contextlib import asynccontextmanager, closing
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from kairos_engine_kubeadm import etcd

from kairos_core import EngineError

MEMBERS = {"members": [{"ID": "7", "name": "one"}, {"ID": "8", "name": "two"}]}
DISK = SimpleNamespace(path=Path)


@asynccontextmanager
async def gateway(monkeypatch, *answers):
    """Give these answers in turn, without TLS. Provide the path and the body of each request."""
    requests = []

    async def handle(reader, writer):
        with closing(writer):
            head = await reader.readuntil(b"\r\n\r\n")
            body = await reader.readexactly(int(re.search(rb"Content-Length: (\d+)", head)[1]))
            status, answer = answers[len(requests)]
            requests.append((head.split()[1].decode(), json.loads(body)))
            chunks = "".join(f"1\r\n{each}\r\n" for each in json.dumps(answer))
            writer.write(f"HTTP/1.1 {status} x\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}0\r\n\r\n".encode())

    async with await asyncio.start_server(handle, "127.0.0.1", 0) as server:
        monkeypatch.setattr(etcd, "CLIENT_PORT", server.sockets[0].getsockname()[1])
        monkeypatch.setattr(etcd.TlsFiles, "context", lambda _: None)
        yield requests


async def test_only_the_named_member_is_removed(monkeypatch):
    async with gateway(monkeypatch, (200, MEMBERS), (200, {})) as requests:
        await etcd.remove_member(DISK, ["127.0.0.1"], "two")
    assert requests == [("/v3/cluster/member/list", {}), ("/v3/cluster/member/remove", {"ID": "8"})]


async def test_a_refusal_is_an_error_with_its_reason(monkeypatch):
    async with gateway(monkeypatch, (200, MEMBERS), (503, {"message": "unhealthy cluster"})):
        with pytest.raises(EngineError, match=r"127\.0\.0\.1: unhealthy cluster"):
            await etcd.remove_member(DISK, ["127.0.0.1"], "two")


def members(*hosts):
    return 200, {"members": [{"ID": host, "peerURLs": [f"https://{host}:2380"]} for host in hosts]}


async def test_a_new_master_waits_until_a_leaving_member_is_gone(monkeypatch):
    monkeypatch.setattr(etcd, "SETTLE_INTERVAL", 0)
    leaving, refused, gone = members("127.0.0.1", "127.0.0.2"), (503, {}), members("127.0.0.1")
    async with gateway(monkeypatch, leaving, refused, gone) as requests:
        await etcd.wait_until_settled(DISK, lambda: ["127.0.0.1"])
    assert len(requests) == 3


async def test_a_new_master_waits_until_a_joining_member_serves(monkeypatch):
    monkeypatch.setattr(etcd, "SETTLE_INTERVAL", 0)
    serving = iter([["127.0.0.1"], ["127.0.0.1", "127.0.0.2"]])
    both = members("127.0.0.1", "127.0.0.2")
    async with gateway(monkeypatch, both, both) as requests:
        await etcd.wait_until_settled(DISK, lambda: next(serving))
    assert len(requests) == 2


async def test_a_member_without_an_agent_does_not_keep_a_new_master_out(monkeypatch):
    call = AsyncMock(return_value=members("127.0.0.1", "127.0.0.2")[1])  # a real request would race the timeout
    monkeypatch.setattr(etcd, "_call", call)
    monkeypatch.setattr(etcd, "SETTLE_TIMEOUT", 0)
    monkeypatch.setattr(etcd, "SETTLE_INTERVAL", 3600)
    await etcd.wait_until_settled(DISK, lambda: ["127.0.0.1"])
    call.assert_awaited_once()
