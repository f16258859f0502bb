"""The section `p2p.images`, and the names that the plugin uses."""

from __future__ import annotations

import hashlib

from kairos_core import Settings, setting

NAME = "images"
"""The name of the job, of the peer service, of the topic, and of the directory in the agent's state."""

PORT = 376
"""The registry's port. Only root can listen on it, so no other user can serve images under its name."""

USES = "image-uses"
"""The topic in which each master names the workloads that cannot pull their image."""


class ImageSettings(Settings):
    """The section `p2p.images`."""

    quota_mb: int = setting(default=10_000, ge=1, description="Megabytes of disk for pushed images on this machine.")


def prefix(network_id: str) -> str:
    """Return the start of the keys of a cluster's signed tags."""
    return f"{NAME}/{hashlib.sha256(network_id.encode()).hexdigest()[:12]}/"
