"""Adds a server block for .kairos to the cluster's CoreDNS, so that pods can resolve these names.

The block goes into the ConfigMap `coredns-custom` if the Corefile imports it (k3s since pull request 4397) and it was
not created by someone else. Otherwise it goes into the Corefile, as marked lines. It never stays in both: CoreDNS does
not start with two blocks for one zone.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

from kairos_core import Address, ClusterObjects, EngineError
from kairos_names.block import with_block
from kairos_names.zone import DOMAIN, TTL, Zone
from kairos_sdk.kubernetes.mirrors import Scope, mirrored

OWNER = "kairos-names"
_NAMESPACE = "kube-system"
_MAIN = "coredns"
_CUSTOM = "coredns-custom"
_KEY = "kairos-names.server"
_IMPORT = re.compile(r"^[ \t]*import /etc/coredns/custom/\*\.server", re.MULTILINE)
_ZONE = re.compile(rf"^([^#\n]*[ \t,/])?{DOMAIN}\.?(:53)?([ \t,][^#\n]*)?\{{", re.MULTILINE | re.IGNORECASE)

MAX_SERVERS = 5
"""Maximum number of servers that CoreDNS forwards to; CoreDNS rejects more than 15."""


def server_block(zone: Zone, servers: Sequence[Address]) -> list[str]:
    """Return a CoreDNS server block that answers known .kairos names itself, and forwards the rest to Kairos agents."""
    # A changed ConfigMap takes minutes to reach CoreDNS, which is too slow for names that follow the live nodes.
    fixed = {name: found for name, found in zone.names.items() if not (servers and name in zone.applications)}
    hosts = (*Zone(fixed).host_lines(), f"ttl {TTL}", *(["fallthrough"] if servers else []))
    forward = [f"    forward . {' '.join(map(str, servers[:MAX_SERVERS]))}"] if servers else []
    if forward and zone.applications:  # the last servers are workers, which are asked only if no master answers
        forward = [f"{forward[0]} {{", "        policy sequential", "    }"]
    return [f"{DOMAIN}:53 {{", "    hosts /dev/null {", *(f"        {line}" for line in hosts), "    }", *forward, "}"]


class CoreDns:
    """Keeps a server block in CoreDNS' configuration, and sends no requests while watches see no change."""

    def __init__(self) -> None:
        self._checked: object = None

    async def update(self, kubeconfig: str, block: Sequence[str], config_map: str = _MAIN) -> None:
        """Call `configure`, unless the block and the ConfigMaps are as at its last success. Raises EngineError."""
        cluster = ClusterObjects(kubeconfig, OWNER)
        scopes = (Scope("ConfigMap", _NAMESPACE, fields=f"metadata.name={name}") for name in (config_map, _CUSTOM))
        versions = [mirrored(kubeconfig, scope, _version) for scope in scopes]
        state = (kubeconfig, block, versions)
        if None in versions or state != self._checked:
            self._checked = None
            await configure(cluster, block, config_map)
            self._checked = state


def _version(config_map: Mapping[str, Any]) -> object:
    return config_map["metadata"]["resourceVersion"], _files(config_map)  # a restore can repeat a version


async def configure(cluster: ClusterObjects, block: Sequence[str], config_map: str = _MAIN) -> None:
    """Write a server block into CoreDNS' configuration, or remove it if the block is empty. Raises EngineError."""
    main, custom = [await cluster.get("ConfigMap", _NAMESPACE, name) for name in (config_map, _CUSTOM)]
    corefile = _files(main).get("Corefile", "")
    files = _files(custom)
    if main is None or not corefile:
        if block:
            raise EngineError(f"the cluster has no ConfigMap {_NAMESPACE}/{config_map} with a Corefile")
        return
    foreign = (with_block(corefile, ()), *(text for key, text in files.items() if key != _KEY))
    if any(_ZONE.search(text) for text in foreign):  # the administrator already configured this zone
        block = ()
    is_imported = bool(_IMPORT.search(corefile)) and (custom is None or _KEY in files)
    wanted = with_block(corefile, () if is_imported else block)
    if wanted != corefile:
        await cluster.amend(main, {"data": {"Corefile": wanted}})
    await _set_custom(cluster, custom, "\n".join(block) + "\n" if is_imported and block else None)


async def _set_custom(cluster: ClusterObjects, custom: Mapping[str, Any] | None, text: str | None) -> None:
    """Set or remove this plugin's key in the ConfigMap `coredns-custom`. Other keys are not changed."""
    files = _files(custom)
    if files.get(_KEY) == text:
        return
    if custom is None:
        metadata = {"namespace": _NAMESPACE, "name": _CUSTOM}
        await cluster.apply({"kind": "ConfigMap", "metadata": metadata, "data": {_KEY: text}})
    elif text or len(files) > 1 or not await cluster.delete("ConfigMap", _NAMESPACE, _CUSTOM):
        await cluster.amend(custom, {"data": {_KEY: text}})


def _files(config_map: Mapping[str, Any] | None) -> Mapping[str, str]:
    return (config_map or {}).get("data") or {}
