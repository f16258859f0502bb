"""Keeps a released name. Use `JobHost.online_masters`."""

from __future__ import annotations

from kairos_core import JobHost, PeerId


def online_masters(host: JobHost) -> list[PeerId]:
    """Return the masters that are online, the acting one first."""
    return host.online_masters()
