"""An optional ability of an engine: names the settings that belong to the cluster, not to one machine."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any
from urllib.parse import unquote

from kairos_core.interfaces.changes import MachineChange, SettingChange
from kairos_core.model import Role
from kairos_core.settings import SecretStr

__all__ = ["EXTERNAL_DB", "ClusterSetting", "ClusterSettings", "SettingScope", "files_in_option"]

EXTERNAL_DB = "p2p.auto.ha.external_db"
"""The name of Kairos' own setting for an external database."""

_READS_FILE = re.compile(r"(.*(?<!log-)(file|config|-ca|certificate|authority|-key)|auth-token)", re.IGNORECASE)
_FILE_IN_URL = re.compile(r"[?&](?:sslrootcert|sslcert|sslkey|passfile)=((?:/|%2[fF])[^&#]*)")


def files_in_option(name: str, value: str) -> list[str]:
    """Return the absolute paths that a component reads because of an option, such as `client-ca-file`."""
    if value.startswith(("postgres://", "postgresql://")):
        return [unquote(path) for path in _FILE_IN_URL.findall(value)]
    return re.findall(r"(?:^|[,=])(/[^,:]+)", value) if _READS_FILE.fullmatch(name) else []


class SettingScope(StrEnum):
    """Says when a setting of the cluster can change."""

    SHARED = "shared"  # all masters need the same value, which may change or be removed
    PERMANENT = "permanent"  # the same, but the data depends on it, so leaving it out does not remove it
    CREATION = "creation"  # the same, and it cannot change after the cluster was created
    REGISTRATION = "registration"  # Kubernetes reads it only when it creates a machine's Node


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSetting:
    """One setting, such as `--service-cidr`. `name` is how a user writes it, and is unique for each `role`.

    `value` is any text that `ClusterSettings.inherit` understands. `shown` is the value without secrets, which every
    member may read; two values count as equal if it is. `role` is the role of the machines that read the
    setting, or None for all machines.

    `files` are the absolute paths of the files and directories that the value makes Kubernetes read. Backups contain
    them. A path that ends in a slash is a directory that must exist, but whose content is not needed.
    """

    name: str
    scope: SettingScope
    value: SecretStr
    shown: str
    files: tuple[str, ...] = ()
    role: Role | None = Role.MASTER


class ClusterSettings(ABC):
    """Finds the settings that belong to the cluster, and takes them over on a new master. Methods raise EngineError.

    Leave out a setting that Kairos sets by itself. Leave out one that is set to its default value, unless the last call
    of `inherit` named it: then the default differs from the cluster's value.
    """

    @abstractmethod
    def own(self) -> Sequence[ClusterSetting]:
        """Return the masters' settings that this machine's configuration has, whatever its role is now.

        That excludes inherited ones, and those of the scope REGISTRATION. This call may read files.
        """

    @abstractmethod
    def among(self, values: Mapping[str, Any]) -> Sequence[ClusterSetting]:
        """Return the cluster's settings in a part of a cloud-config, such as `{"k3s.args": [...]}`. No I/O.

        The keys are the dotted paths of lists and single values. Needs no installed engine.
        """

    def changes(self, change: MachineChange) -> Sequence[SettingChange] | None:
        """Return what each changed setting takes, or None if the engine cannot tell. No I/O.

        Leave out a setting that the machine's Kubernetes does not depend on. Needs no installed engine.
        """
        return None

    def is_read_by_workers(self, name: str) -> bool:
        """Return True if workers get this setting from a master when they start, so they restart after it changes."""
        return False

    def show(self, name: str, value: SecretStr) -> str | None:
        """Return `ClusterSetting.shown` for a saved value, or None to keep the saved text. No I/O.

        The version that saved the value may have hidden less of it.
        """
        return None

    def use_database(self, endpoint: SecretStr | None) -> None:  # noqa: B027 - optional
        """Make `own` report this value of `EXTERNAL_DB`, under the name of the engine's setting for a database."""

    def is_database(self, name: str) -> bool:
        """Return True if this setting selects an external database. No I/O.

        Whether a cluster has one is fixed at its creation, but the database may move to another address.
        """
        return False

    def for_new_cluster(self) -> Sequence[ClusterSetting]:
        """Return the settings that this master adds to its `own` if it creates a cluster. This call may read files.

        They come back through `inherit`. Return the same until the cluster is ready, also after it has first started.
        """
        return ()

    def is_generated(self, path: str) -> bool:
        """Return True if the engine creates or restores the file at this absolute path by itself. No I/O."""
        return False

    @abstractmethod
    def inherit(self, values: Mapping[str, SecretStr]) -> None:
        """Use these settings, by name, whenever this machine is a master and `own` lacks them. Skip unknown names.

        Replaces the values of an earlier call, and takes effect at the next `Engine.apply` or `Datastore.restore`.
        """
