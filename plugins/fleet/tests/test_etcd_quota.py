"""The quota of etcd is read from its metrics."""

import asyncio
from contextlib import closing

from kairos_fleet.etcd.member import EtcdMember

CHUNKS = ("# HELP x\nx 1\netcd_server_quota_backend_bytes 8.58", "9934592e+09\ny 2\n")


async def test_the_quota_is_found_although_its_line_spans_two_chunks(monkeypatch):
    async def handle(reader, writer):
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            body = "".join(f"{len(each):x}\r\n{each}\r\n" for each in (*CHUNKS, ""))
            writer.write(f"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{body}".encode())

    monkeypatch.setattr(EtcdMember, "_context", lambda *_: None)
    async with await asyncio.start_server(handle, "127.0.0.1", 0) as server:
        assert await EtcdMember(())._quota_at(*server.sockets[0].getsockname()) == 8 << 30
