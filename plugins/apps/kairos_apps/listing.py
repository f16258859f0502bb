"""The list of applications, as the masters publish it in the ledger. Each key of the entry is optional.

    hosts      [host, index into addresses, "NAMESPACE/SERVICE:PORT" or "", has a certificate] for each host
    addresses  lists of IP addresses
    key        the public key of the intermediate CA
    problems   up to six [message, remedy]
    details    the `code`, `subject` and `commands` of each of those, and `is_wrong` if it is more than a note
    is_stale   present while the master cannot read Kubernetes

The signed value `https/CLUSTER` has the field `operator`, the certificates `root` and `intermediate`, and the `network`
from which the root is derived.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any, NamedTuple

from kairos_core import JobHost, PeerId
from kairos_sdk.text import clean

TOPIC = "apps"
"""The topic in which each master lists the hosts of Ingresses and HTTPRoutes, and the key of the cluster's CA."""

HEALTH = "app-health"
"""The topic in which each master names the broken applications. It has no entry while there are none."""

WORKLOAD_HEALTH = "workload-health"
"""The same for workloads, hosts outside .kairos and failed probes. In HEALTH, they would make `kairos doctor` fail."""

MAX_OUTAGES = 12
"""Broken applications that such an entry names. It counts the others."""

NOT_SERVED = "application-not-served"
"""The code of the finding that no ingress controller serves a host, or that the host has no name."""

AUTHORITIES = "https/"
"""The prefix of the signed values that hold each cluster's CA certificates. The cluster's name follows it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Application:
    """A host of an Ingress, such as shop.kairos.

    `service` is the backend of its shortest path, as NAMESPACE/NAME:PORT, or "". The port is a number or a name.
    `addresses` are those of the ingress controller.
    """

    host: str
    service: str = ""
    has_certificate: bool = False
    addresses: tuple[str, ...] = ()

    @property
    def url(self) -> str:
        """The address for a browser."""
        scheme = "https" if self.has_certificate else "http"
        return f"{scheme}://{self.host}"

    def to_json(self) -> dict[str, Any]:
        """Return the fields and the URL."""
        return {**asdict(self), "url": self.url}


def responsible_master(host: JobHost) -> tuple[PeerId | None, Mapping[str, Any]]:
    """Return the master whose list counts, and its entry. Online masters with a working API server come first."""
    entries = host.cluster_entries(TOPIC)
    cluster = host.cluster if entries else None

    def rank(peer: PeerId) -> tuple[bool, bool, PeerId]:
        return not host.is_online(peer), "is_stale" in entries[peer], peer

    master = min(cluster.masters & entries.keys() if cluster else (), key=rank, default=None)
    return master, entries[master] if master else {}


def applications(host: JobHost) -> list[Application]:
    """Return the applications of this node's cluster. Only its masters can list one."""
    entry = responsible_master(host)[1]
    with suppress(LookupError, TypeError, ValueError):
        return [
            Application(
                host=str(name),
                service=str(service),
                has_certificate=has_certificate is True,
                addresses=tuple(map(str, entry["addresses"][index])),
            )
            for name, index, service, has_certificate in entry["hosts"]
        ]
    return []


class Outage(NamedTuple):
    """An application whose `state` is "down" or "degraded". For a workload, `host` is "KIND NAMESPACE/NAME"."""

    host: str
    state: str
    reason: str
    remedy: str
    details: object = None  # as the master has published them, for `read_details`

    @property
    def workload_kind(self) -> str:
        """The kind of the workload, or "" for a host."""
        return self.host.rpartition(" ")[0]


def health_entry(host: JobHost, topic: str = HEALTH) -> Mapping[str, Any]:
    """Return a master's entry on the broken applications. That of an offline master may no longer be true."""
    entries = host.cluster_entries(topic)
    masters = host.online_masters() if entries else ()
    return next((entries[peer] for peer in masters if peer in entries), {})


def outages_in(entry: Mapping[str, Any]) -> list[Outage]:
    """Return the applications that an entry names. A later version may add fields."""
    with suppress(LookupError, TypeError):
        return list(map(_outage, entry["hosts"][:MAX_OUTAGES]))
    return []


def _outage(row: Any) -> Outage:
    host, state, reason, remedy = (clean(row[index], 500) for index in range(4))
    return Outage(host, state, reason, remedy, row[4] if len(row) > 4 else None)
