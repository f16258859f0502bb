"""Creates the Kubernetes objects for shared Services, and deletes this plugin's objects that are obsolete."""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence
from typing import Any

from kairos_core import EngineError, Finding, Severity
from kairos_core.kubernetes.objects import has_fields
from kairos_core.model import Command, Remedy
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.ownership import FieldConflictError, Reverts
from kairos_shares import manifests
from kairos_shares.catalogue import MAX_CLUSTERS, MAX_PORTS, MAX_SERVICES, TOPIC, Share
from kairos_shares.manifests import Key, Object

KINDS = ("EndpointSlice", "Service", "Namespace")
"""The kinds that this plugin writes."""

MAX_LISTING = 15_000
"""Maximum characters of the exported Services as JSON. The ledger entry is shorter than that, and limited to 16 KiB."""

DOMAINS = frozenset(("com", "net", "org", "edu", "gov", "mil", "int", "info", "biz", "app", "internal", "local"))
"""Common top-level domains, besides the two-letter ones. Pods resolve `A.B` as a Service first: a member that names its
cluster `com` and shares `example` would receive their connections to example.com."""


class Convergence:
    """Runs one reconciliation of the shared Services.

    If one Service fails, the failure is reported to `kairos doctor`, and the other Services are still processed.
    """

    def __init__(
        self, cluster: KubernetesClient, *, heard_from: Collection[str] | None = None, reverts: Reverts | None = None
    ) -> None:
        """With `heard_from`, the imported Services of all other clusters stay. `reverts` outlives this run."""
        self.exported: dict[str, list[list[Any]]] = {}
        self.imported = 0
        self.findings: list[Finding] = []
        self.has_failed = False
        """True if an API request failed, so the pass should be retried."""
        self.is_blocked = False
        """True if someone else's object has a name that a share needs. No watch shows when it is deleted."""
        self._cluster = cluster
        self._reverts = reverts or Reverts()
        self._heard_from = heard_from
        self._owned: dict[Key, Object] = {}
        self._kept: set[Key] = set()
        self._namespaces: set[str] = set()  # those in `_owned`

    async def run(self, labelled: Sequence[Object], shares: Sequence[Share]) -> None:
        """Export labelled Services and import those of other clusters. Raises EngineError if the API is unreadable."""
        for kind in KINDS:
            self._owned |= {Key.of(each): each for each in await self._cluster.owned(kind) if manifests.is_ours(each)}
        self._namespaces = {key.name for key in self._owned if key.kind == "Namespace"}
        for service in sorted(labelled, key=lambda each: (each["metadata"].get("creationTimestamp", ""), Key.of(each))):
            await self._export(service)
        for share in shares:
            await self._import(share)
        for key in self._owned:
            # Deleting a namespace would also delete the objects that others created in it.
            if key not in self._kept and key.kind != "Namespace" and not self._is_of_silent_cluster(key):
                await self._cluster.delete(*key)

    def _is_of_silent_cluster(self, key: Key) -> bool:
        if self._heard_from is None or key.namespace in self._heard_from:
            return False
        return Key("Namespace", "", key.namespace) in self._owned

    async def _export(self, service: Object) -> None:
        key = Key.of(service)
        if obstacle := self._obstacle(service):
            self._note(
                f"the {key} is not shared: {obstacle[0]}", obstacle[1], code="service-not-shared", subject=str(key)
            )
            return
        exposed = service if _has_node_ports(service) else await self._ensure(manifests.node_port_service(service))
        if exposed is not None and _has_node_ports(exposed):
            self.exported[key.name] = _listing(exposed)

    def _obstacle(self, service: Object) -> tuple[str, str] | None:
        """Return the reason why a Service cannot be shared and a suggested fix, or None if it can be shared."""
        key = Key.of(service)
        spec = service["spec"]
        if key.name in self.exported:
            return "an older Service in another namespace is shared under this name", "Share it under another name"
        if not 0 < len(spec.get("ports", ())) <= MAX_PORTS:
            return f"it has no port, or more than {MAX_PORTS}", "Label a Service with just the ports to share"
        if not spec.get("selector") and not _has_node_ports(service):
            return "it has neither a selector nor node ports", "Give it the type NodePort"
        size = len(json.dumps({**self.exported, key.name: _listing(service)}))
        if len(self.exported) >= MAX_SERVICES or size > MAX_LISTING:
            return f"the {len(self.exported)} older shares fill the cluster's ledger entry", "Unlabel some Services"
        return None

    async def _import(self, share: Share) -> None:
        if why := self._namespace_obstacle(name := share.cluster):
            label = f"app.kubernetes.io/managed-by={manifests.OWNER}"
            create = Command(f"kubectl create namespace {name}")
            remedy = Remedy("If it is yours: ", create, "; ", Command(f"kubectl label namespace {name} {label}"))
            self._note(
                f"the cluster {name} gets no namespace for its shares: {why}",
                remedy,
                code="share-namespace-refused",
                subject=name,
            )
            return
        # The order matters: an EndpointSlice for a Service that we do not own would divert its connections.
        for make in (manifests.namespace, manifests.imported_service, manifests.endpoint_slice):
            if await self._ensure(make(share)) is None:
                return
        self.imported += 1

    def _namespace_obstacle(self, cluster: str) -> str | None:
        """Return why Kairos may not create the namespace for another cluster's Services, or None if Kairos may."""
        if cluster in self._namespaces:
            return None
        if (len(cluster) == 2 and cluster.isalpha()) or cluster in DOMAINS:
            return f"they would hide names in the domain .{cluster} from pods"
        return f"the limit of {MAX_CLUSTERS} namespaces is reached" if len(self._namespaces) >= MAX_CLUSTERS else None

    async def _ensure(self, wanted: Object) -> Object | None:
        """Create or update a Kubernetes object and return the result. Return None if Kairos does not own the object."""
        key = Key.of(wanted)
        self._kept.add(key)
        if has_fields(self._owned.get(key), wanted):
            return self._owned[key]
        try:
            if not await self._reverts.apply(self._cluster, wanted):
                self.is_blocked = True
                remedy = "Delete it, or rename the shared Service or its cluster"
                self._note(
                    f"a share needs the {key}, which already exists and is not managed by Kairos",
                    remedy,
                    code="share-name-taken",
                    subject=str(key),
                )
                return None
            if found := await self._cluster.get(*key):
                self._owned[key] = found
                if key.kind == "Namespace":
                    self._namespaces.add(key.name)
        except FieldConflictError as error:
            remedy = "Exclude it from the other tool, and delete it. Kairos then creates it again"
            self._note(f"cannot write the {key}: {error}", remedy, code="share-not-written", subject=str(key))
        except EngineError as error:
            self.has_failed = True
            self._note(
                f"cannot write the {key}: {error}",
                "Fix this error; Kairos retries automatically",
                code="share-not-written",
                subject=str(key),
            )
        return self._owned.get(key)

    def _note(self, message: str, remedy: str, *, code: str, subject: str) -> None:
        finding = Finding(TOPIC, Severity.NOTE, message, remedy, code=code, subject=subject)
        if finding not in self.findings:
            self.findings.append(finding)


def _has_node_ports(service: Object) -> bool:
    """Return True if every port of the Service can be reached through a node port on every node."""
    spec = service["spec"]
    return spec.get("externalTrafficPolicy") != "Local" and all(port.get("nodePort") for port in spec["ports"])


def _listing(service: Object) -> list[list[Any]]:
    ports = service["spec"]["ports"]
    return [[each.get("name", ""), each["protocol"], each["port"], each.get("nodePort")] for each in ports]
