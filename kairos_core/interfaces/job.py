"""The contract of a job: work that a plugin does beside the node, for as long as the node runs."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kairos_core.model import Finding, PeerId, Role
from kairos_core.settings import SecretStr


@dataclass(frozen=True, slots=True)
class Member:
    """A holder of the token, in any of its clusters.

    `name`, `cluster` (its `p2p.network_id`) and `role` are what it says of itself: the first two may be any text of up
    to 253 characters. `address` is a valid IP address: its lease if `is_in_vpn`, else what it reports of its LAN.
    """

    peer: PeerId
    name: str = ""
    cluster: str = ""
    address: str | None = None
    role: Role | None = None
    alive: bool = True
    is_in_vpn: bool = False


class JobHost(ABC):
    """The node as a job sees it: the members, the ledger, and on a master the Kubernetes API."""

    state_directory: Path

    @property
    @abstractmethod
    def me(self) -> Member:
        """This node; its address is None until its networks are up."""

    @property
    @abstractmethod
    def kubeconfig(self) -> SecretStr | None:
        """The administrator's kubeconfig while this node is a ready master, else None. `changes` yields for it."""

    @property
    @abstractmethod
    def is_needed(self) -> bool:
        """Whether Kubernetes goes on here when the agent ends: a cancelled job may then leave its results in place."""

    @abstractmethod
    def members(self) -> Sequence[Member]:
        """Return all members, this node too, in the order of their peer ids."""

    @abstractmethod
    def publish(self, topic: str, value: Mapping[str, Any] | None) -> None:
        """Write this node's own entry of a topic; None deletes it. Raises NetworkError for a value over 16 KiB."""

    @abstractmethod
    def published(self, topic: str) -> Mapping[PeerId, Mapping[str, Any]]:
        """Return what every member (this one too) has published under a topic."""

    @abstractmethod
    def values(self, prefix: str) -> Mapping[str, Any]:
        """Return the entries of the bucket `values` whose keys begin with a prefix, by the rest of their keys."""

    def signed_values(self, prefix: str) -> Mapping[str, Any]:
        """Return the values that the operator has signed, keyed as in `values`. No member can change these."""
        return {}

    @abstractmethod
    def changes(self) -> AsyncIterator[None]:
        """Yield at once, and then whenever anything above may have changed; changes in between are merged into one."""


class Job(ABC):
    """Works beside the node, in its event loop. Nothing that the node does waits for a job."""

    @abstractmethod
    async def run(self, host: JobHost) -> None:
        """Work until cancelled, or return when there is nothing to do on this node. Must not block the event loop.

        Raises KairosError when it cannot go on; the node reports that, and calls it again after five seconds.
        """

    def examine(self) -> Sequence[Finding]:
        """Say how the running job does, for `kairos doctor`. Cheap, and sends nothing."""
        return ()

    def remove(self) -> Sequence[str]:
        """Undo what runs have left on this machine; return a phrase for each step done. Raises KairosError.

        `kairos uninstall` calls it for every installed job, used or not, after the agent has ended.
        """
        return ()
