"""The sections `p2p.fleet` and `p2p.backup`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, replace
from typing import Literal, get_args

from kairos_core import JobHost, Settings, setting
from kairos_sdk import offsite_settings, retention

NAME = "fleet"
"""The name of the job and of the peer service."""

Ability = Literal["kubernetes", "agent", "settings", "restart", "logs", "doctor", "certificates"]
"""The things that the operator, or the agent itself, can do on a machine from afar."""

WHY_REFUSED = "its p2p.fleet.refuse lists {}, or it has neither Kubernetes nor an operator key"
"""The reason why a machine does not accept something."""

FILES = "files"
"""The feature of an agent that knows `p2p.files`, and fetches the masters' files. 0.8.0 lacks it."""

EFFECTS = "effects"
"""The feature of an agent that takes the steps of `kairos_fleet.effects`. 0.8.0 lacks it."""

RESTORES_IN_PLACE = "restores-in-place"
"""The feature of an agent that stays a master in a restore, and takes the steps of `workloads.pods`. 0.9.0 lacks it."""

STOPS_PODS = "stops-pods"
"""The feature of a machine whose engine can stop pods without an API server: see `Engine.running_pods`."""

_FEATURES = ("turns", "definition", "offsite", "copy-owner", "external-backups", FILES, EFFECTS, RESTORES_IN_PLACE)
"""The features of every agent. Other agents and commands use them only if `accepts` names them."""


class FleetSettings(Settings):
    """The section `p2p.fleet`."""

    quota_mb: int = setting(default=2048, ge=1, description="Megabytes of disk for backups on this machine.")
    refuse: tuple[Ability, ...] = setting(default=(), description="Remote administration that this machine refuses.")

    @property
    def accepts(self) -> tuple[str, ...]:
        """The names of the remote operations that this machine allows."""
        return (*_FEATURES, *(each for each in get_args(Ability) if each not in self.refuse))

    def for_token(self, host: JobHost) -> FleetSettings:
        """Return these settings, refusing also what the token could not do to this machine through Kubernetes."""
        if host.operator is not None or host.may_run_kubernetes:
            return self
        allowed = () if host.is_bridge else ("logs", "doctor")
        return replace(self, refuse=(*self.refuse, *(each for each in get_args(Ability) if each not in allowed)))


class BackupSettings(Settings):
    """The section `p2p.backup`."""

    enable: bool = setting(default=True, description="Back up the cluster regularly, and warn about old backups.")
    interval: int = setting(default=3600, ge=10, le=7 * 86400, description="Seconds between two backups.")
    hold: bool = setting(default=True, description="Keep encrypted copies of the masters' backups on this machine.")
    mirror: str = setting(
        default="", pattern=r"^(/[^\x00]*)?$", description="An absolute directory that gets a copy of each backup."
    )


KEEP_ALL = f"{offsite_settings.SECTION}.keep_all"

LIMITS: Mapping[str, int] = {
    **{f"{retention.SECTION}.{key}": count for key, count in asdict(retention.RetentionSettings()).items()},
    KEEP_ALL: False,
    "p2p.fleet.quota_mb": FleetSettings().quota_mb,
    "p2p.volumes.quota_mb": 50_000,  # or more, on a large disk
}
"""The settings that delete backups when they go down, with their defaults."""
