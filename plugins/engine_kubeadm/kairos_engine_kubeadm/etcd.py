"""Lists and removes the members of etcd, through its JSON gateway. Source: etcd.io, dev-guide/api_grpc_gateway."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

from kairos_core import Address, EngineError
from kairos_core.kubernetes.api_requests import exchange, read_response
from kairos_core.kubernetes.connections import Server
from kairos_engine_kubeadm.https import TlsFiles
from kairos_engine_kubeadm.paths import ETCD_CLIENT
from kairos_sdk.service.installed_files import Disk

CLIENT_PORT = 2379

TIMEOUT = 10.0
"""Timeout of one etcd request, in seconds. etcd itself gives up on a change after 7."""

SETTLE_TIMEOUT = 180.0
"""Seconds that a new master waits for others to join or leave. A member whose agent is stopped does neither."""

SETTLE_INTERVAL = 1.0
"""Seconds between two lists of the members during that wait."""


async def wait_until_settled(disk: Disk, masters: Callable[[], Sequence[str]]) -> None:
    """Wait until each member is one of the serving masters, whose addresses `masters` returns.

    Any other member is probably joining or leaving. kubeadm reads the members only once, so after a change it tries in
    vain for five minutes: it connects to a member that is gone, or starts an etcd with the wrong list of peers.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(SETTLE_TIMEOUT):
            while not await _has_only(disk, masters()):  # noqa: ASYNC110 - etcd has no watch for its members
                await asyncio.sleep(SETTLE_INTERVAL)


async def _has_only(disk: Disk, hosts: Sequence[str]) -> bool:
    for host in hosts:
        with suppress(OSError, ValueError):
            return all(not _addresses(member).isdisjoint(hosts) for member in await _members(disk, host))
    return False


async def remove_member(disk: Disk, hosts: Sequence[str], name: str, addresses: Collection[str] = ()) -> None:
    """Remove a node's etcd member, if it has one. The hosts are tried in order until one works. Raises EngineError.

    A member has its node's name only after its first start, so it is also found by the node's `addresses`.
    """
    reason = "no other master runs etcd"
    for host in hosts:
        try:
            for member in await _members(disk, host):
                peers = _addresses(member)
                if member.get("name") == name or ("name" not in member and not peers.isdisjoint(addresses)):
                    await _call(disk, host, "remove", {"ID": member["ID"]})
        except (OSError, ValueError) as error:
            reason = f"{host}: {str(error) or 'no answer'}"
        else:
            return
    raise EngineError(
        f"cannot remove {name} from etcd, which needs more than half of the masters to be running ({reason})"
    )


async def _members(disk: Disk, host: str) -> Sequence[dict[str, Any]]:
    return list((await _call(disk, host, "list", {})).get("members", ()))


def _addresses(member: dict[str, Any]) -> set[str | None]:
    return {urlsplit(url).hostname for url in member.get("peerURLs", ())}


async def _call(disk: Disk, host: str, verb: str, body: dict[str, Any]) -> Any:
    files = TlsFiles(*map(disk.path, ETCD_CLIENT))
    server = Server(Address(host, CLIENT_PORT), files.context())
    call = exchange(server, f"POST /v3/cluster/member/{verb}", {"Accept": "application/json"}, json.dumps(body))
    status, text = await read_response(call, timeout=TIMEOUT)
    answer = json.loads(text)
    if status != 200:
        raise ValueError(answer.get("message") or f"status {status}")
    return answer
