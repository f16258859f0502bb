"""Orders the masters, so that all members agree on the one that spreads pods and answers requests."""

from __future__ import annotations

from kairos_core import JobHost, PeerId


def online_masters(host: JobHost) -> list[PeerId]:
    """Return the masters that are online, the responsible one first."""
    masters = host.cluster.masters if host.cluster else ()
    return sorted(peer for peer in masters if peer == host.me.peer or host.is_alive(peer))
