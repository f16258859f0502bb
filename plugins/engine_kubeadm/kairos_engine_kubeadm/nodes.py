"""Watches the cluster's nodes for their pod subnets. Source: kubernetes.io, reference/using-api/api-concepts."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.configuration import API_ADDRESS
from kairos_engine_kubeadm.https import TlsFiles, request
from kairos_sdk.service.installed_files import Disk

WATCH_SECONDS = 300
"""Seconds after which the API server ends a watch. A connection that died silently is noticed 30 s after that."""

RETRY_DELAYS = (0.5, 5.0)
"""The first and the longest pause after a failure, in seconds."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class PodSubnet:
    """A node's pod subnet and its address. The address is None until the node's kubelet reports one."""

    network: IPv4Network
    gateway: IPv4Address | None


def parse_node(node: Mapping[str, Any]) -> PodSubnet | None:
    """Return a Node object's pod subnet, or None if it has none yet. The node's reported address is untrusted."""
    try:
        network = IPv4Network(node["spec"]["podCIDR"])
    except (KeyError, ValueError):
        return None
    for each in node.get("status", {}).get("addresses", ()):
        if each.get("type") == "InternalIP":
            try:
                return PodSubnet(network, IPv4Address(each.get("address")))
            except ValueError:
                continue
    return PodSubnet(network, None)


class NodeWatch:
    """Watches the pod subnets of all nodes, and calls the callback `changed` after each change.

    The attribute `subnets` holds the result. It is None at first.
    """

    def __init__(self, disk: Disk, changed: Callable[[], None]) -> None:
        self.subnets: Mapping[str, PodSubnet] | None = None
        self._files = TlsFiles(disk.path(paths.CA_CERTIFICATE), disk.path(paths.KUBELET_CERTIFICATE))
        self._changed = changed

    async def run(self) -> None:
        """Watch the cluster's nodes until cancelled."""
        delay = RETRY_DELAYS[0]
        while True:
            try:
                version = await self._list()
                delay = RETRY_DELAYS[0]
                while version:
                    version = await self._watch(version)
            except (OSError, ValueError, KeyError) as error:  # the node's status reports a silent API server
                _log.debug("cannot watch the nodes: %r", error)
            await asyncio.sleep(delay)
            delay = min(1.5 * delay, RETRY_DELAYS[1])

    async def _list(self) -> str:
        async with asyncio.timeout(60), request(API_ADDRESS, self._files, "GET /api/v1/nodes") as (_, reader):
            listed = json.loads(await reader.readline())
        self._update({node["metadata"]["name"]: parse_node(node) for node in listed["items"]})
        return str(listed["metadata"]["resourceVersion"])

    async def _watch(self, version: str) -> str:
        """Follow changes until the server ends the watch; return the resource version to resume from, or ""."""
        query = f"watch=1&allowWatchBookmarks=true&resourceVersion={version}&timeoutSeconds={WATCH_SECONDS}"
        watch, last = request(API_ADDRESS, self._files, f"GET /api/v1/nodes?{query}"), ""
        async with asyncio.timeout(WATCH_SECONDS + 30), watch as (_, reader):
            async for line in reader:
                event = json.loads(line)
                kind, node = event["type"], event["object"]
                if kind == "ERROR":
                    return ""
                last = node["metadata"]["resourceVersion"]
                if kind != "BOOKMARK":
                    subnet = None if kind == "DELETED" else parse_node(node)
                    self._update({**(self.subnets or {}), node["metadata"]["name"]: subnet})
        return last

    def _update(self, found: Mapping[str, PodSubnet | None]) -> None:
        subnets = {name: subnet for name, subnet in found.items() if subnet is not None}
        if subnets != self.subnets:
            self.subnets = subnets
            self._changed()
