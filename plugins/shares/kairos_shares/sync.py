"""Reconciles the cluster when labelled Services or ledger entries change, and publishes its shared Services."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from ipaddress import IPv4Network
from typing import Any

from kairos_core import EngineError, Finding, JobHost, Member, Severity
from kairos_core.kubernetes.objects import MANAGED_BY
from kairos_core.model import Command, Remedy
from kairos_sdk.kubernetes.cache import Query, cache_of
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.ownership import Reverts
from kairos_sdk.kubernetes.tables import Table
from kairos_shares.catalogue import MAX_CLUSTERS, TOPIC, clusters_over_limit, is_namespace, read_shares
from kairos_shares.convergence import KINDS, Convergence
from kairos_shares.manifests import OWNER, Object, is_ours

LABEL = "kairos.io/share=yes"

MAX_NAMES = 5
"""Clusters that a finding names."""

RESYNC = 30.0
"""Seconds between full resyncs, while they depend on something that is not watched. Each costs three API requests."""

RENEW_AFTER = 10
"""Seconds after which the watch of the labelled Services is renewed, which shows that its connection works."""

RENEW_OWNED_AFTER = 25
"""The same for this plugin's objects. A dead connection then delays a repair by no more than `RESYNC`."""


def _version_of_ours(item: Object) -> str | None:
    return item["metadata"]["resourceVersion"] if is_ours(item) else None


def _needed_parts(service: Object) -> Object:
    """Operators keep rewriting the annotations or the status of a Service, which must cause no pass."""
    metadata = {name: service["metadata"][name] for name in ("namespace", "name", "uid", "creationTimestamp")}
    return {"kind": "Service", "metadata": metadata, "spec": service["spec"]}


_LABELLED: Query[Any] = Query("Service", _needed_parts, selector=LABEL, renew_after=RENEW_AFTER)
_OWNED: list[Query[Any]] = [
    Query(kind, _version_of_ours, selector=f"{MANAGED_BY}={OWNER}", renew_after=RENEW_OWNED_AFTER) for kind in KINDS
]


class ShareSync:
    """Syncs shared Services on one master, and keeps the state between syncs."""

    def __init__(self, host: JobHost, pool: IPv4Network) -> None:
        self._host = host
        self._pool = pool
        self._last: Convergence | None = None
        self._inputs: object = None
        self._due = 0.0
        self._reverts = Reverts()
        self._heard_from: set[str] = set()
        self._tables: dict[Query[Any], Table[Any]] = {}
        self._has_changed = False

    @asynccontextmanager
    async def watching(self) -> AsyncIterator[None]:
        """Watch the labelled Services and this plugin's objects. While a watch fails, `run` lists them instead."""
        cache = cache_of(self._host)
        async with AsyncExitStack() as stack:
            stack.callback(self._tables.clear)
            for query in (_LABELLED, *_OWNED):
                self._tables[query] = await stack.enter_async_context(cache.follow(query, self._on_change))
            yield

    async def run(self) -> Sequence[Finding]:
        """Sync the shared Services once and return the findings. Raises NetworkError when the ledger is full."""
        kubeconfig = self._host.kubeconfig
        if kubeconfig is None or self._host.me.address is None:
            self._mark_outdated()
            return ()
        try:
            return await self._converge(KubernetesClient(kubeconfig.get_secret_value(), OWNER))
        except EngineError as error:
            self._mark_outdated()
            return [
                Finding(
                    TOPIC,
                    Severity.NOTE,
                    f"cannot update the shared Services: {error}",
                    Command("kairos engine logs"),
                    code="shares-not-updated",
                )
            ]

    async def _converge(self, cluster: KubernetesClient) -> Sequence[Finding]:
        labelled = await self._labelled(cluster)
        me = self._host.me
        members = self._host.members()
        pool = self._host.vpn_subnet or self._pool
        entries = self._host.published(TOPIC) if me.is_in_vpn else {}
        shares = read_shares(entries, members, me.cluster, pool)
        obstacles = _obstacles(me) if labelled else []
        exported = () if obstacles else labelled
        listening = self._listen(members)
        heard_from = frozenset(listening) if self._host.is_catching_up else None
        inputs = (exported, shares, heard_from)
        last = self._last
        if last is None or inputs != self._inputs or self._is_due(last):
            last = Convergence(cluster, heard_from=heard_from, reverts=self._reverts)
            self._has_changed = False
            self._last = None  # if the run is interrupted, the next call starts another
            await last.run(exported, shares)
            self._last = last
            self._inputs = inputs
            self._due = time.monotonic() + RESYNC
        self._publish(last.exported, [each for each in self._host.cluster_members() if each.peer != me.peer])
        summary = f"services shared with other clusters: {len(last.exported)}, by other clusters: {last.imported}"
        left_out = _left_out(clusters_over_limit(entries, members, me.cluster))
        return [Finding(TOPIC, Severity.OK, summary), *obstacles, *left_out, *last.findings]

    def _on_change(self, _: object) -> None:
        self._has_changed = True

    @property
    def _is_watched(self) -> bool:
        return bool(self._tables) and not any(table.error or table.problems for table in self._tables.values())

    async def _labelled(self, cluster: KubernetesClient) -> Sequence[Object]:
        if self._is_watched:
            return list(self._tables[_LABELLED].objects.values())
        return await cluster.list("Service", LABEL)

    def _is_due(self, last: Convergence) -> bool:
        """Return True if a pass must be repeated, although it would have the same Services."""
        if last.has_failed:
            return True
        if self._is_watched and self._has_changed:
            return True
        return (last.is_blocked or not self._is_watched) and time.monotonic() >= self._due

    def _listen(self, members: Sequence[Member]) -> set[str]:
        """Return the clusters that have a list of Services, or have withdrawn it.

        After a blackout, the lists are missing at first. A Service that is created again gets a new address.
        """
        entries = self._host.published(TOPIC)
        self._heard_from &= {each.cluster for each in members}
        self._heard_from |= {each.cluster for each in members if each.peer in entries}
        return self._heard_from

    def _publish(self, services: Mapping[str, Any], peers: Sequence[Member]) -> None:
        """Publish the exported Services in the ledger. An empty list is published only to replace an outdated list."""
        entries = self._host.published(TOPIC)
        is_needed = services or any(entries.get(each.peer, {}).get("services") for each in peers)
        self._host.publish(TOPIC, {"services": services, "current": True} if is_needed else None)

    def _mark_outdated(self) -> None:
        """Mark this node's list of shared Services as outdated. If the node is no longer a master, delete the list.

        Keeping the entry lets shares survive a restart of the only master.
        """
        me = self._host.me
        if entry := self._host.published(TOPIC).get(me.peer):
            self._host.publish(TOPIC, {**entry, "current": False} if me.role is None or me.role.is_master else None)


def _left_out(clusters: Sequence[str]) -> list[Finding]:
    if not clusters:
        return []
    names = ", ".join(clusters[:MAX_NAMES])
    if len(clusters) > MAX_NAMES:
        names += f" and {len(clusters) - MAX_NAMES} more"
    message = f"the shared Services of {names} are missing: a cluster imports from at most {MAX_CLUSTERS} others"
    remedy = f"In clusters that need not share anything, remove the label {LABEL} from all Services"
    return [Finding(TOPIC, Severity.NOTE, message, remedy, code="shares-too-many-clusters")]


def _obstacles(me: Member) -> list[Finding]:
    if not me.is_in_vpn:
        return [
            Finding(
                TOPIC,
                Severity.NOTE,
                "no Service is shared between clusters: there is no VPN",
                "Set p2p.vpn.create: true",
                code="shares-need-vpn",
            )
        ]
    if not is_namespace(me.cluster):
        message = f"nothing is shared: the network id {me.cluster!a} cannot name a namespace in other clusters"
        command = "kairos forward NODE:PORT --config FILE --manifest --image IMAGE"
        remedy = Remedy(
            f"Remove the label {LABEL} from the Services, and forward their node ports instead: ", Command(command)
        )
        return [Finding(TOPIC, Severity.NOTE, message, remedy, code="shares-invalid-network-id")]
    return []
