"""Removes members from the masters' etcd, through its JSON gateway. Source: etcd.io, dev-guide/api_grpc_gateway."""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence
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


async def remove_member(disk: Disk, hosts: Sequence[str], name: str, addresses: Collection[str] = ()) -> None:
    """Remove a node's etcd member, if it has one. The hosts are tried in order until one works. Raises EngineError.

    A member has its node's name only after its first start, so it is also found by the node's `addresses`.
    """
    reason = "no other master runs etcd"
    for host in hosts:
        try:
            for member in (await _call(disk, host, "list", {})).get("members", ()):
                peers = {urlsplit(url).hostname for url in member.get("peerURLs", ())}
                if member.get("name") == name or ("name" not in member and not peers.isdisjoint(addresses)):
                    await _call(disk, host, "remove", {"ID": member["ID"]})
        except (OSError, ValueError) as error:
            reason = f"{host}: {str(error) or 'no answer'}"
        else:
            return
    raise EngineError(
        f"cannot remove {name} from etcd, which needs more than half of the masters to be running ({reason})"
    )


async def _call(disk: Disk, host: str, verb: str, body: dict[str, Any]) -> Any:
    files = TlsFiles(*map(disk.path, ETCD_CLIENT))
    server = Server(Address(host, CLIENT_PORT), files.context())
    call = exchange(server, f"POST /v3/cluster/member/{verb}", {"Accept": "application/json"}, json.dumps(body))
    status, text = await read_response(call, timeout=TIMEOUT)
    answer = json.loads(text)
    if status != 200:
        raise ValueError(answer.get("message") or f"status {status}")
    return answer
