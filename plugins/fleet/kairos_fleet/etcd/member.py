"""Measures and frees the space of this machine's etcd member. Source: etcd.io, op-guide/maintenance and rpc.proto."""

from __future__ import annotations

import asyncio
import re
import ssl
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

from kairos_core import Address, JobHost
from kairos_core.kubernetes.api_requests import MAX_ANSWER, exchange
from kairos_core.kubernetes.connections import Server
from kairos_fleet.etcd.space import Space
from kairos_sdk.datastore.grpc import RefusedError, call, encode, integers, parts, tls_context
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.loopback import on_loopback

CLIENT_PORT = 2379

K3S_HTTP_PORT = 2382
"""Where k3s' etcd serves its metrics, because its client port speaks only gRPC."""

TIMEOUT = 10.0
"""Seconds that etcd may take to answer a question."""

LONG_TIMEOUT = 500.0
"""Seconds that etcd may take to compact or defragment its data, which can be gigabytes."""

DEFAULT_QUOTA = 2 << 30

_QUOTA = re.compile(rb"^etcd_server_quota_backend_bytes (\d[\d.]*(?:e\+\d+)?)$", re.MULTILINE)
_DEACTIVATE = 2  # AlarmRequest.AlarmAction in rpc.proto
_NOSPACE = 1  # AlarmType in rpc.proto


class EtcdMember:
    """The etcd on this machine. `credentials` come from `Engine.etcd_credentials`. Methods raise OperationError."""

    def __init__(self, credentials: Sequence[Path]) -> None:
        self._credentials = credentials
        self._quota = 0

    async def space(self) -> Space:
        """Return the member's size. This needs no quorum."""
        answer = await self._call("Maintenance/Status")
        status = integers(answer)
        has_alarm = any(b"NOSPACE" in each for each in parts(answer, 8))
        size = status.get(3, 0)
        if not self._quota or Space(size=size, quota=self._quota, has_alarm=has_alarm).is_low:  # it may be raised
            self._quota = await self._read_quota()
        return Space(size=size, quota=self._quota, has_alarm=has_alarm)

    async def shrink(self) -> None:
        """Drop the history of all members, and defragment this one, which does not answer meanwhile."""
        [header] = parts(await self._call("Maintenance/Status"), 1)
        await self._call("KV/Compact", encode(integers(header).get(3, 0), 1), may_refuse=True)  # if done
        await self._call("Maintenance/Defragment")

    async def disarm(self) -> None:
        """End the alarm NOSPACE of all members. Other alarms, such as for corruption, stay."""
        for alarm in map(integers, parts(await self._call("Maintenance/Alarm"), 2)):
            if alarm.get(2) == _NOSPACE:
                await self._call("Maintenance/Alarm", encode(_DEACTIVATE, alarm.get(1, 0), _NOSPACE))

    async def _call(self, method: str, request: bytes = b"", *, may_refuse: bool = False) -> bytes:
        try:
            async with asyncio.timeout(LONG_TIMEOUT if method.endswith(("Compact", "Defragment")) else TIMEOUT):
                return await call(CLIENT_PORT, self._context("h2"), f"/etcdserverpb.{method}", request)
        except OSError as error:
            if may_refuse and isinstance(error, RefusedError):
                return b""
            raise OperationError(
                f"the request {method} to etcd failed: {str(error) or 'no answer'}. Check that the disk has room, "
                "and that most masters are running. On that master, see: kairos engine logs"
            ) from None

    async def _read_quota(self) -> int:
        """Read the quota from the metrics, because the status has it only since etcd 3.6."""
        for port in (CLIENT_PORT, K3S_HTTP_PORT):
            with suppress(OSError):
                if quota := await on_loopback(partial(self._quota_at, port=port)):
                    return quota
        return self._quota or DEFAULT_QUOTA

    async def _quota_at(self, host: str, port: int) -> int | None:
        server = Server(Address(host, port), self._context("http/1.1"))
        request = exchange(server, "GET /metrics", {"Connection": "close"})  # the next request has another context
        async with asyncio.timeout(TIMEOUT), request as (_, connection):
            async for line in connection.lines(MAX_ANSWER):
                if found := _QUOTA.match(line):
                    return int(float(found[1])) or DEFAULT_QUOTA
        return None

    def _context(self, protocol: str) -> ssl.SSLContext:
        with disk_errors("read etcd's client certificate"):
            return tls_context(self._credentials, protocol)


async def repair(host: JobHost, step: str) -> dict[str, Any]:
    """Run the step "etcd-shrink" or "etcd-disarm". Return the space before and after, or {} if no etcd is here."""
    credentials = host.engine.etcd_credentials() if host.engine else None
    if credentials is None or host.cluster is None or host.me.peer not in host.cluster.masters:
        return {}
    member = EtcdMember(credentials)
    before = await member.space()
    await (member.shrink() if step == "etcd-shrink" else member.disarm())
    return {"before": asdict(before), "after": asdict(await member.space())}
