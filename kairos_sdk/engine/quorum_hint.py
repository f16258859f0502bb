"""Explains a failed check of etcd with its need for a majority, unless etcd has only one member."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from kairos_sdk.datastore.etcd import CLIENT_PORT
from kairos_sdk.datastore.grpc import call, parts, tls_context

TIMEOUT = 2.0
"""Seconds for etcd to list its members, which needs no quorum. The engine's status waits for it."""


async def quorum_hint(credentials: Sequence[Path] | None, port: int = CLIENT_PORT) -> str:
    """Return what to append to "waiting for etcd". `credentials` are those of `Engine.etcd_credentials`.

    An etcd that does not answer is slow or down itself, so it gets no hint. Source: etcd, api/etcdserverpb/rpc.proto.
    """
    if credentials is None:
        return ""
    with suppress(OSError):
        context = await asyncio.to_thread(tls_context, credentials)
        async with asyncio.timeout(TIMEOUT):
            members = parts(await call(port, context, "/etcdserverpb.Cluster/MemberList", b""), 2)
        if len(members) > 1:
            return ", which needs more than half of the masters"
    return ""
