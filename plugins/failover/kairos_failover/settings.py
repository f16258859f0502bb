"""The section `p2p.failover`."""

from __future__ import annotations

from kairos_core import Settings, setting

NAME = "failover"
"""The name of the job."""


class FailoverSettings(Settings):
    """The section `p2p.failover`. Only masters use it."""

    enable: bool = setting(default=True, description="Replace the pods of a lost machine early.")
    # A kubelet renews its Lease every 10 s, so a shorter time would not tell a stopped agent from a dead machine.
    after: int = setting(default=20, ge=15, le=3600, description="Seconds until a silent machine counts as lost.")
