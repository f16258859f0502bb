"""The plugin's entries in the ledger. Its orders are in `orders.py`.

volumes         a master: {"version": changes with the list of volumes, "owners": the short IDs of their machines,
                "versions": for each owner, changes with its own volumes}. It has no "versions" if they do not fit, and
                no "version" while the master cannot list the volumes
volume-health   a master: {"count", "recent", "problems": [[claim, is_wrong, message, remedy], …], "more",
                "details": [{"code", "subject", "commands"}, …] in the same order}. The subject defaults to the claim
volume-backups  a node: for each of its claims, by `report_key`, the fields of a `Report`
volume-holders  a holder: {"short": [[claim, kind of shortage, reason], …], "only": the claims with a backup that no
                other machine has}
volume-restores a master: for each restore or move that it directs, by the ID of its first order, {"step",
                "is_swapping", "is_waiting"}

The list of volumes itself could exceed a ledger entry, so nodes ask the master for it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kairos_core import JobHost, PeerId

VOLUMES = "volumes"
HEALTH = "volume-health"
REPORTS = "volume-backups"
HOLDERS = "volume-holders"
RESTORES = "volume-restores"

MAX_STEP = 200
"""Characters of the description of a step, so that an entry has room for about 50 restores."""

OWN_MACHINE = "own-machine"
"""The shortage of a claim that has backups only on the machine with its volume."""

COPYING = "copying"
"""The same shortage, while another machine fetches those backups."""

FEW = "few"
"""The shortage of a claim whose backups have one copy, although the cluster has machines for two."""

DAMAGED = "damaged"
"""The shortage of a claim whose backups have lost files that no other holder can send."""

MAX_ENTRY = 15_000
"""Bytes of JSON that fit into a ledger entry."""


def of_master(host: JobHost, topic: str) -> tuple[PeerId | None, Mapping[str, Any]]:
    """Return the master that is responsible for volumes, and its entry in a topic. Online masters come first."""
    entries = host.published(VOLUMES)
    cluster = host.cluster if entries else None
    masters = cluster.masters & entries.keys() if cluster else ()
    master = min(masters, key=lambda peer: (not is_online(host, peer), peer), default=None)
    return master, host.published(topic).get(master, {}) if master else {}


def is_online(host: JobHost, peer: PeerId) -> bool:
    """Return True if a peer is this machine, or a member that answers."""
    return peer == host.identity.peer_id or (host.is_alive(peer) and host.is_member(peer))


def is_node(host: JobHost, peer: PeerId) -> bool:
    """Return True if a peer is a master, or a master has let it join Kubernetes. Any member can report a role."""
    return host.cluster is not None and (peer in host.cluster.masters or host.has_join_token(peer))


def has_volumes(host: JobHost, peer: PeerId) -> bool:
    """Return True if the master says that a machine has volumes."""
    owners = of_master(host, VOLUMES)[1].get("owners")
    return isinstance(owners, list) and peer.short in owners


def report_key(uid: str) -> str:
    """Shorten the UID of a claim, so that a node's entry has room for hundreds."""
    return uid[-12:]
