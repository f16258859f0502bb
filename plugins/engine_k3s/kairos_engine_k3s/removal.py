"""Removes a node from the cluster, and makes sure that no etcd member of it remains.

A finalizer of k3s removes the member when the Node is deleted (pkg/etcd/member_controller.go). The removed server then
exits, and joins etcd again when its init system restarts it (k3s#13498, k3s#13623). If the deletion is slow, that new
member outlives the Node. It counts for the quorum, and etcd accepts no further master while it is down.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from kairos_core import EngineError
from kairos_sdk.datastore.grpc import call, encode, integers, parts, tls_context
from kairos_sdk.engine.drain import ClusterNode, Kubectl

NODE_FINALIZER = "wrangler.cattle.io/node"
"""The finalizer with which k3s' leader deletes a node's password and its CoreDNS entry (pkg/node/controller.go). In k3s
1.21 all servers remove a deleted master from etcd concurrently. If the leader is not first, it hangs and the node is
never deleted, although the etcd finalizer is gone."""

LOOK_AT_DELETION = 3.0
"""Seconds between two looks at a master's deletion. It must end before that master votes in etcd again."""

TIMEOUT = 10.0
"""Seconds for one request to etcd."""

_log = logging.getLogger(__name__)


class Member(NamedTuple):
    """A member of etcd. `hosts` are those of its peer URLs."""

    id: int
    name: str
    hosts: frozenset[str]


class Etcd:
    """The etcd of this server. Methods raise EngineError. Source: etcd-io/etcd, api/etcdserverpb/rpc.proto."""

    def __init__(self, credentials: Sequence[Path], port: int) -> None:
        self._credentials = credentials
        self._port = port

    async def list_members(self) -> list[Member]:
        """Return the members that this one knows."""
        return [_member(each) for each in parts(await self._call("MemberList"), 2)]

    async def remove(self, member: Member) -> None:
        """Remove a member. etcd refuses if that would end its quorum."""
        await self._call("MemberRemove", encode(member.id))

    async def _call(self, method: str, request: bytes = b"") -> bytes:
        try:
            context = await asyncio.to_thread(tls_context, self._credentials)
            async with asyncio.timeout(TIMEOUT):
                return await call(self._port, context, f"/etcdserverpb.Cluster/{method}", request)
        except OSError as error:
            raise EngineError(
                f"the request {method} to etcd failed: {str(error) or 'no answer'}. Check that most masters are running"
            ) from None


async def remove_node(kubectl: Kubectl, etcd: Etcd | None, name: str) -> None:
    """Drain and delete a Node, if it exists, and remove its members from `etcd`. Raises EngineError."""
    node = await kubectl.node(name)
    if node is not None:
        await kubectl.drain(node)
        await _delete(kubectl, etcd, node)
    if etcd is None:
        return
    own = node.addresses if node and node.is_control_plane else ()
    if remaining := [each for each in await etcd.list_members() if _belongs_to(each, name, own)]:
        in_use = await kubectl.node_addresses()  # a member may be named after a host name that two machines share
        for member in (each for each in remaining if each.hosts.isdisjoint(in_use)):
            _log.warning("removing %s from etcd, which has outlived its Node", member.name or name)
            await etcd.remove(member)


async def _delete(kubectl: Kubectl, etcd: Etcd | None, node: ClusterNode) -> None:
    deletion = asyncio.create_task(kubectl.delete(node.name))
    try:
        while not (await asyncio.wait([deletion], timeout=LOOK_AT_DELETION))[0]:
            if etcd and node.is_control_plane and not node.is_silent:
                with suppress(EngineError):  # the deletion itself reports the cluster's errors
                    if all(each.hosts.isdisjoint(node.addresses) for each in await etcd.list_members()):
                        await kubectl.release(node.name, NODE_FINALIZER)
        deletion.result()
    except EngineError:
        if not (node.is_control_plane and await kubectl.release(node.name, NODE_FINALIZER)):
            raise
        await kubectl.delete(node.name)
    finally:
        deletion.cancel()
        await asyncio.gather(deletion, return_exceptions=True)


def _belongs_to(member: Member, name: str, addresses: Collection[str]) -> bool:
    """Return True for a node's member. k3s appends eight random digits to the name (pkg/etcd/etcd.go, setName)."""
    is_named = re.fullmatch(f"{re.escape(name)}-[0-9a-f]{{8}}", member.name, re.IGNORECASE)
    return bool(is_named) or not member.hosts.isdisjoint(addresses)


def _member(message: bytes) -> Member:
    name = b"".join(parts(message, 2)).decode(errors="replace")
    hosts = (urlsplit(url.decode(errors="replace")).hostname or "" for url in parts(message, 3))
    return Member(integers(message).get(1, 0), name, frozenset(hosts))
