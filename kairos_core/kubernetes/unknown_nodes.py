"""Deletes unknown Kubernetes Nodes that join after a machine was revoked, since they may use a stolen join token."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import datetime
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

from kairos_core.errors import EngineError
from kairos_core.kubernetes.credentials import parse_kubeconfig
from kairos_core.kubernetes.health import NAMES, request_server, silence
from kairos_core.kubernetes.node_pods import NodePods

SPARED = frozenset(("node-role.kubernetes.io/control-plane", "node-restriction.kubernetes.io/kairos-keep"))
"""Labels of nodes that are never deleted. No kubelet may set them (kubernetes.io, the admission plugin
NodeRestriction)."""


class UnknownNodes:
    """Deletes a Kubernetes Node if two checks find no Kairos member for it. A member may appear after its Node."""

    def __init__(self) -> None:
        self._suspects: set[str] = set()
        self._deleted: set[str] = set()  # until their pods are gone too

    async def sweep(self, kubeconfig: str, members: Mapping[str, str], since: float) -> list[str]:
        """Delete unknown Nodes created after `since` (unix seconds), and return their names. Raises EngineError.

        `members` maps node names to addresses. A member that has no node of its name may have overridden the name in
        its engine's arguments, so it is recognised by its address.
        """
        try:
            nodes = [item["metadata"] for item in (await _request(kubeconfig, "GET", accept=NAMES))["items"]]
            renamed = {members[name] for name in members.keys() - {node["name"] for node in nodes}}
            unknown = [node["name"] for node in nodes if node["name"] not in members and _is_new_worker(node, since)]
            suspects = {name for name in unknown if renamed.isdisjoint(await _addresses(kubeconfig, name))}
            due, self._suspects = sorted(suspects & self._suspects), suspects
            for name in due:
                await _request(kubeconfig, "DELETE", name)
        except (OSError, ValueError, KeyError, TypeError) as error:
            raise EngineError(f"cannot check for unknown nodes in Kubernetes: {silence(error)}") from None
        self._deleted |= set(due)
        self._deleted -= members.keys()
        for name in sorted(self._deleted):  # a node's pods outlive it, and with them its access to their Secrets
            await NodePods(kubeconfig, name).remove()
            self._deleted.remove(name)
        return due


def _is_new_worker(metadata: Mapping[str, Any], since: float) -> bool:
    created = datetime.fromisoformat(metadata["creationTimestamp"]).timestamp()
    return created >= int(since) and SPARED.isdisjoint(metadata.get("labels", ()))


async def _addresses(kubeconfig: str, name: str) -> list[str]:
    status = (await _request(kubeconfig, "GET", name)).get("status", {})
    return [each["address"] for each in status.get("addresses", ())]


async def _request(kubeconfig: str, method: str, name: str = "", accept: str = "application/json") -> Any:
    """Fetch one Node or all Nodes from the API server; empty for a deleted Node. Raises OSError, ValueError."""
    path = f"/api/v1/nodes/{quote(name, safe='')}".rstrip("/")
    status, text = await request_server(parse_kubeconfig(kubeconfig), f"{method} {path}", {"Accept": accept}, "")
    if status == HTTPStatus.NOT_FOUND:
        return {}
    if status >= HTTPStatus.MULTIPLE_CHOICES:
        raise ValueError(f"the API server returned status {status} for {method} {path}")
    return json.loads(text)
