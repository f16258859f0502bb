"""What a change of a setting takes in a running cluster, as an engine describes it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

__all__ = ["Effect", "MachineChange", "SettingChange"]


class Effect(StrEnum):
    """What it takes to put a changed setting into effect."""

    RESTART = "restart"  # of Kubernetes on the machine that has the setting
    RESTART_ALL = "restart all"  # of the masters, and then of the workers, which ask a master for it when they start
    BACKUP = "backup"  # and then a restart, which removes or rewrites data
    PROCEDURE = "procedure"  # the same, but the masters must take further steps together
    REFUSAL = "refusal"  # the setting is fixed, or has a command of its own


@dataclass(frozen=True, slots=True)
class SettingChange:
    """A changed setting, such as `--disable=traefik`. Neither text has a secret.

    `consequence` is a sentence without its full stop: what else happens, or why the change is refused and what to do.
    A setting that `is_unknown` to the engine may do anything to the data, so it gets a backup besides its `effect`.
    """

    name: str
    effect: Effect
    consequence: str = ""
    is_unknown: bool = False

    @property
    def needs_backup(self) -> bool:
        """True if the cluster is backed up before the change."""
        return self.is_unknown or self.effect in (Effect.BACKUP, Effect.PROCEDURE)


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineChange:
    """A machine's settings before and after a change, by their dotted paths, such as `k3s.args`.

    `version` is that of its Kubernetes. `shared` has the `ClusterSetting.shown` values of the masters, by name. They
    count where the machine has no value of its own.
    """

    before: Mapping[str, Any] = field(repr=False)
    after: Mapping[str, Any] = field(repr=False)
    is_master: bool
    version: str
    shared: Mapping[str, str] = field(default_factory=dict)
