"""The names under which the plugin registers and stores things."""

import hashlib

from kairos_core import JobHost

NAME = "notify"
"""The name of the job, of the peer service, of the topic, and of the directory in the agent's state."""


def prefix_of(cluster: str) -> str:
    """Return the start of the keys of a cluster's signed values. A key is too short for every network ID."""
    return f"{NAME}/{hashlib.sha256(cluster.encode()).hexdigest()[:8]}/"


def destinations_key(host: JobHost) -> str:
    """Return the start of the keys of the destinations in a node's cluster."""
    return f"{prefix_of(host.me.cluster)}to/"
