"""The section `p2p.volumes`."""

from __future__ import annotations

from kairos_core import Settings, setting

NAME = "volumes"
"""The name of the job, of the peer service, and of the directory in the agent's state."""

LOCAL_PATH = "/opt/local-path"
"""The home of provisioned volumes. The Kairos OS keeps /opt over a reboot, and `uninstall --purge` leaves it."""

KEEP_UNFINISHED = 7 * 86400.0
"""Seconds for which the files of an interrupted backup or restore wait for its next attempt."""


class VolumeSettings(Settings):
    """The section `p2p.volumes`."""

    enable: bool = setting(default=True, description="Back up local volumes regularly.")
    interval: int = setting(default=3600, ge=10, le=7 * 86400, description="Seconds between two backups of a volume.")
    freeze_limit: int = setting(default=10, ge=1, le=600, description="Seconds for which a backup may pause a pod.")
    hold: bool = setting(default=True, description="Keep encrypted backups of other machines' volumes on this machine.")
    quota_mb: int | None = setting(
        default=None, ge=1, description="Megabytes for those backups. If unset: half of the disk, and at least 50000."
    )
    speed_mb: int = setting(default=20, ge=0, description="MB/s at which they arrive from this site. 0: no limit.")
    offsite_speed_mb: float = setting(default=2, ge=0, description="The same for backups from another site.")
    storage_class: bool = setting(
        default=True, description="Provide the StorageClass local-path if the Kubernetes distribution has none."
    )
    restic: str = setting(
        default="", pattern=r"^(/[^\x00]*)?$", description="The path of restic 0.17 or later, instead of the download."
    )
