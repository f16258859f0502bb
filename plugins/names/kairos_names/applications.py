"""Reads the names of applications from the ledger topic of the plugin `apps`. No I/O."""

from __future__ import annotations

from collections.abc import Container, Sequence
from contextlib import suppress

from kairos_core import JobHost, PeerId
from kairos_names.zone import DOMAIN, MAX_ADDRESSES

TOPIC = "apps"


def application_records(host: JobHost) -> dict[str, object]:
    """Return the addresses of each Ingress host, as unvalidated DNS records. Only the cluster's masters can list one.

    The list of a dead master still counts if there is no other, so names work without the control plane.
    """
    entries = host.cluster_entries(TOPIC)
    cluster = host.cluster if entries else None

    def rank(peer: PeerId) -> tuple[bool, bool, PeerId]:
        return not host.is_online(peer), "is_stale" in entries[peer], peer

    if master := min(cluster.masters & entries.keys() if cluster else (), key=rank, default=None):
        members = host.cluster_members()
        alive = {each.address for each in members if each.alive}
        known = {each.address for each in members}
        with suppress(AttributeError, LookupError, TypeError, ValueError):
            groups = [_reachable(each, alive, known) for each in entries[master]["addresses"]]
            rows = entries[master]["hosts"]
            return {name.removesuffix(f".{DOMAIN}"): groups[index] for name, index, *_ in rows if groups[index]}
    return {}


def _reachable(addresses: Sequence[str], alive: Container[str | None], known: Container[str | None]) -> list[str]:
    """Prefer the addresses of live members, then unknown ones such as a load balancer's, to those of dead members."""
    best = [each for each in addresses if each in alive] or [each for each in addresses if each not in known]
    return list(best or addresses)[:MAX_ADDRESSES]
