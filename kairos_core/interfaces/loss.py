"""The interface with which a plugin protects its data when a machine, the cluster or the operator key is lost."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

__all__ = ["Exposure", "KeyChange", "Loss", "LossHandler", "Rebuild", "Recovery"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Loss:
    """A machine that a command is about to give up. Pass `api` to `ApiClient`."""

    api: str | None
    peer: str
    will_save: bool = False
    """False if no call of `save` follows. The machine may then be offline, or stolen."""
    will_restore: bool = False
    """True if a call of `recover` follows, with `Recovery.yes`."""
    timeout: float = 0
    """The seconds that `save` may take."""
    successor: str = ""
    """In `kairos node replace`, the peer ID of the machine that gets its name, its settings and its VPN address."""
    name: str = ""
    """The word by which the operator has named the machine, if any."""
    is_in_place: bool = False
    """True if the successor is the only master. Its Kubernetes keeps running, so it gets no address and no settings."""

    @property
    def forced_removal(self) -> str:
        """The command that removes the machine without `LossHandler.save`, for the end of that method's errors."""
        return f"kairos node remove {shlex.quote(self.name or self.peer[-8:])} --force"


@dataclass(frozen=True, slots=True, kw_only=True)
class Rebuild:
    """The restore of a cluster in another network, where no machine has the identity or the files of an old one."""

    is_drill: bool = False
    """True if the old cluster may still run. Nothing may then be written or sent to the outside."""
    started: float = 0
    """The Unix time of the command that has chosen this backup. A repeated command keeps it."""
    values: Mapping[str, Any] = field(default_factory=dict, repr=False)
    """The old network's signed values, including those that were left out."""
    former_time: float | None = None
    """`Recovery.time` of the rebuild that created the old cluster. It applies to data from the copies before that."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Recovery:
    """The end of a command that has given up a machine, or has restored the cluster. With `yes`, ask nothing."""

    api: str | None
    yes: bool = False
    destination: Any = None
    """The `kairos_sdk.offsite.destination.Destination` that the cluster was restored from, or None."""
    copy: str = ""
    """The name of the cluster's copy at that destination, for `read_index`."""
    time: float | None = None
    """The Unix time of the backup if the operator has chosen an earlier one. Restore no data from after it."""
    rebuild: Rebuild | None = None
    lost: Collection[str] = ()
    """The peer IDs of the offline masters that a restore has given up. The cluster may still list them as members."""
    offline: Collection[str] = ()
    """The peer IDs of the other offline masters. The cluster shows them as removed, but they may return with data."""
    has_restored_objects: bool = False
    """True after `kairos restore`. An object may be back whose data was deleted with it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyChange:
    """The end of `kairos operator adopt`: the agent at `api` trusts the new key, which has signed all orders again."""

    api: str | None


@dataclass(frozen=True, slots=True)
class Exposure:
    """Something that the holder of a former operator key still has, and the commands or steps that end it."""

    what: str
    remedy: str


class LossHandler:
    """Runs within the operator's command, and may print and ask. Each method is optional, and may raise KairosError."""

    def plan(self, loss: Loss) -> None:
        """Print what will be saved from a machine, and what will be lost. Change nothing."""

    def plan_without_node(self, loss: Loss) -> None:
        """Print what is lost if only the machine's Node is deleted. The machine stays, and no `save` follows."""

    def save(self, loss: Loss) -> None:
        """Save what is on a machine, after the operator has agreed. An error stops the removal."""

    def recover(self, recovery: Recovery) -> None:
        """Bring back what was lost. The operator may repeat the command, so skip what is done."""

    def why_has_keys(self, loss: Loss) -> str:
        """Return why the machine has or had the cluster's keys, such as "is a former master", or "". Change nothing."""
        return ""

    def revocation_records(self, loss: Loss) -> Mapping[str, Any]:
        """Return the values that `kairos revoke` signs after it has revoked the machine, by key.

        A key that has a value keeps it, because the cluster may be a new one when the revocation is repeated.
        """
        return {}

    def change_key(self, change: KeyChange) -> None:
        """Seal for the new operator key what only a former one opens. The command may be repeated: skip what is done.

        `read_operator_keys` has the former keys too, unless they are lost.
        """

    def exposures(self, change: KeyChange) -> Sequence[Exposure]:
        """Return what the holder of a former operator key still has. Change nothing."""
        return ()

    def leaves_out(self, key: str, cluster: str) -> bool:
        """Return True for a signed value that a rebuild must not sign again, such as an order for work in progress.

        `cluster` is the `p2p.network_id` of the rebuilt cluster.
        """
        return False

    def grants_access(self, key: str) -> bool:
        """Return True for a signed value that a rebuild from an earlier backup must take from the newest one.

        The operator may have withdrawn it since, such as after a theft.
        """
        return False
