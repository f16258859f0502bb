"""Sets each Node's zone to its machine's `p2p.site`. A kubelet's own labels would apply only when it registers."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from kairos_apps.controller import Controller, internal_addresses, is_in_cloud
from kairos_core import EngineError, Finding, Member, Severity
from kairos_core.model import Command, Remedy
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.ownership import FieldConflictError, tool_of_field
from kairos_sdk.text import clean

ZONE = "topology.kubernetes.io/zone"

OWN_ZONE = "kairos.io/zone"
"""Repeats the zone that Kairos has set, so any other is the user's. It is a label: `node replace` passes those on."""

_LABEL_VALUE = re.compile(r"([A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?)?")


class Node(NamedTuple):
    """A Node whose zone Kairos may set."""

    zone: str
    addresses: list[str]


class Zones(Controller):
    """Keeps the Nodes' zones equal to the sites."""

    async def reconcile(self, client: KubernetesClient) -> Sequence[Finding]:
        sites = _Sites(self.machines())
        stranded: dict[str, str] = {}  # by zone
        findings = []
        for name, node in self.watched("Node", _managed_node).items():
            site = sites.of(name, node)
            if site is None or site == node.zone:
                continue
            if not _LABEL_VALUE.fullmatch(site):
                message = f"the site {site!a} of {name} cannot be a zone, because it is not a valid label value"
                remedy = (
                    "Use up to 63 letters, digits, '-', '_' and '.' in p2p.site, with a letter or digit at each end"
                )
                findings.append(Finding("zones", Severity.NOTE, message, remedy, code="site-invalid", subject=name))
                continue
            if node.zone not in stranded:
                volumes = self.watched("PersistentVolume", _tied_zones)
                stranded[node.zone] = _stranded_volume(volumes, node.zone, sites.names)
            if volume := stranded[node.zone]:
                message = f"the zone of {name} does not follow its site, because the volume {volume} is tied to a zone"
                remedy = Remedy(
                    "If no pod there needs the volume: ",
                    Command(f"kubectl label node {name} --overwrite {ZONE}={site}"),
                )
                findings.append(
                    Finding("zones", Severity.NOTE, message, remedy, code="zone-tied-to-volume", subject=name)
                )
            else:
                findings += await self._set_zone(client, name, node, site)
        return findings

    async def _set_zone(self, client: KubernetesClient, name: str, node: Node, site: str) -> list[Finding]:
        try:
            if (present := await client.get("Node", "", name)) and _managed_node(present) == node:
                labels = dict.fromkeys((ZONE, OWN_ZONE), site or None)
                with self.reverts.counting(name, (present["metadata"].get("uid"), site)):
                    await client.amend(present, {"metadata": {"labels": labels}})
        except EngineError as error:
            remedy = ""
            if isinstance(error, FieldConflictError):
                remedy = f"Add the label {ZONE}={site} in the tool that manages the Node's labels"
            else:
                self.retry_soon()
            return [
                Finding(
                    "zones",
                    Severity.NOTE,
                    f"cannot set the zone of {name}: {clean(str(error), 400)}",
                    remedy,
                    code="zone-not-set",
                    subject=name,
                )
            ]
        return []


def _managed_node(node: Object) -> Node | None:
    labels = node["metadata"].get("labels", {})
    if is_in_cloud(node) or labels.get(ZONE) not in (None, labels.get(OWN_ZONE)):
        return None
    if tool_of_field(node, "metadata", "labels", ZONE):
        return None
    return Node(labels.get(ZONE, ""), internal_addresses(node))


class _Sites:
    """The sites of a cluster's machines. `names` has all of them."""

    def __init__(self, machines: Sequence[Member]) -> None:
        self.names = {each.site for each in machines}
        self._by_address: dict[str | None, list[str]] = {}
        self._by_node: dict[str, list[str]] = {}
        for machine in machines:
            self._by_address.setdefault(machine.address, []).append(machine.site)
            self._by_node.setdefault(machine.node, []).append(machine.site)

    def of(self, name: str, node: Node) -> str | None:
        """Return the site of a Node's machine, or None if that is not clear.

        The address comes first: any member can claim a Node's name.
        """
        found = [site for address in set(node.addresses) for site in self._by_address.get(address, ())]
        found = found or self._by_node.get(name, [])
        return found[0] if len(found) == 1 else None


def _stranded_volume(volumes: Mapping[str, set[str]], zone: str, sites: set[str]) -> str:
    """Return a volume that a Node may lose if it leaves this zone, or "". Without a zone, it may use any volume."""
    for name, zones in volumes.items():
        if zone in zones if zone else not zones <= sites:
            return name
    return ""


def _tied_zones(volume: Object) -> set[str] | None:
    return set(_zones_of(volume)) or None


def _zones_of(volume: Object) -> Iterator[str]:
    if label := volume["metadata"].get("labels", {}).get(ZONE):
        yield from label.split("__")  # Kubernetes' separator for a volume in several zones
    for term in volume["spec"].get("nodeAffinity", {}).get("required", {}).get("nodeSelectorTerms", ()):
        for expression in term.get("matchExpressions", ()):
            if expression["key"] == ZONE:
                yield from expression.get("values", ())
