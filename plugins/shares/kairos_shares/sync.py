"""Reconciles the cluster when labelled Services or ledger entries change, and publishes its shared Services."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Network
from typing import Any

from kairos_core import EngineError, Finding, JobHost, Member, Severity
from kairos_core.model import Command, Remedy
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_shares.catalogue import TOPIC, is_namespace, read_shares
from kairos_shares.convergence import Convergence
from kairos_shares.manifests import OWNER

LABEL = "kairos.io/share=yes"

RESYNC = 30.0
"""Seconds between full resyncs, which restore modified or deleted objects. Each costs three API requests."""


class ShareSync:
    """Syncs shared Services on one master, and keeps the state between syncs."""

    def __init__(self, host: JobHost, pool: IPv4Network) -> None:
        self._host = host
        self._pool = pool
        self._last: Convergence | None = None
        self._inputs: object = None
        self._due = 0.0
        self._heard_from: set[str] = set()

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
        labelled = await cluster.list("Service", LABEL)
        me = self._host.me
        members = self._host.members()
        shares = read_shares(self._host.published(TOPIC), members, me.cluster, self._pool) if me.is_in_vpn else []
        obstacles = _obstacles(me) if labelled else []
        inputs = (() if obstacles else labelled, shares)
        heard_from = self._listen(members)
        last = self._last
        if last is None or last.has_failed or inputs != self._inputs or time.monotonic() >= self._due:
            last = Convergence(cluster, heard_from=heard_from if self._host.is_catching_up else None)
            self._last = None  # if the run is interrupted, the next call starts another
            await last.run(*inputs)
            self._last = last
            self._inputs = inputs
            self._due = time.monotonic() + RESYNC
        self._publish(last.exported, [each for each in members if each.cluster == me.cluster and each.peer != me.peer])
        summary = f"services shared with other clusters: {len(last.exported)}, by other clusters: {last.imported}"
        return [Finding(TOPIC, Severity.OK, summary), *obstacles, *last.findings]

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
