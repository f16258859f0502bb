"""What each part of the plugin may use: the state that all parts share, and the parts that others call.

The protocols let a part call another one without importing it, so that an agent loads only the parts that it needs.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Protocol

from kairos_core import Finding, PeerId, Stream
from kairos_core.interfaces.supervision import Supervisor
from kairos_sdk.errors import OperationError
from kairos_sdk.peers.messages import Message
from kairos_sdk.retention import RetentionSettings
from kairos_volumes.peer_client import PeerClient
from kairos_volumes.settings import NAME, VolumeSettings

if TYPE_CHECKING:
    from kairos_sdk.blobs.transfer import Blobs
    from kairos_sdk.kubernetes.client import KubernetesClient

PartName = Literal[
    "master",
    "owner",
    "holder",
    "handover",
    "target",
    "transfers",
    "storage_class",
    "directories",
    "supply",
    "commands",
]
"""Each part is the property of `Parts` with this name, and owns the directory with this name."""


class _Master(Protocol):
    def connect(self) -> KubernetesClient: ...


class _Supply(Protocol):
    async def program(self) -> Path: ...
    async def copy_from(self, peer: PeerId) -> None: ...


class _Transfers(Protocol):
    async def backups(self, claim: str) -> list[dict[str, Any]]: ...
    async def search(self, claim: str) -> dict[str, Any]: ...


class SharedParts(ABC):
    """The state that the parts on one machine share. `stores` are the file stores from which peers may fetch."""

    def __init__(
        self, supervisor: Supervisor, settings: VolumeSettings, retention: RetentionSettings | None = None
    ) -> None:
        self.supervisor = supervisor
        self.host = host = supervisor.host
        self.settings = settings
        self.retention = retention or RetentionSettings()
        self.me = host.identity.peer_id
        self.directory = host.state_directory / NAME
        self.stores: list[Blobs] = []
        self.client = PeerClient(host)
        self.findings: dict[str, Finding] = {}  # the problems of this machine, by the part that has found them

    @property
    @abstractmethod
    def master(self) -> _Master:
        """The part that watches the volumes in Kubernetes."""

    @property
    @abstractmethod
    def supply(self) -> _Supply:
        """The part that provides the restic program."""

    @property
    @abstractmethod
    def transfers(self) -> _Transfers:
        """The part that finds backups on other machines."""

    @abstractmethod
    def start(self, name: PartName) -> None:
        """Run a part in the background from now on. To call a part, use its property, which has a type."""

    @abstractmethod
    async def handle(self, caller: PeerId, request: Message, stream: Stream | None = None) -> Message | None:
        """Answer a request. Raises KairosError."""

    def open_store(self, directory: Path, quota: int = 1 << 60) -> Blobs:
        """Return a file store, and serve its files. They are encrypted, so any member that knows a hash may fetch."""
        from kairos_sdk.blobs.store import BlobStore  # noqa: PLC0415 - a master may never need them
        from kairos_sdk.blobs.transfer import Blobs  # noqa: PLC0415

        host = self.host
        store = BlobStore(directory, quota, host.engine, setting="p2p.volumes.quota_mb", is_bridge=host.is_bridge)
        self.stores.append(Blobs(self.host, store, service=NAME, may_read=lambda *_: True))
        return self.stores[-1]

    async def ask(self, peer: PeerId, request: Message, timeout: float | None = None) -> Message:
        """Send a request to a member, which may be this machine. Raises KairosError."""
        if peer == self.me:
            return await self.handle(peer, request) or {}
        return await self.client.ask(peer, request, timeout)

    def require_master(self, caller: PeerId) -> None:
        """Raise OperationError unless the caller is a master of this machine's cluster."""
        if (cluster := self.host.cluster) is None or caller not in cluster.masters:
            raise OperationError("only a master of the cluster may ask for this")

    def name_of(self, peer: PeerId) -> str:
        """Return a machine's name, in a form that is safe to show."""
        from kairos_core.cluster.machine_names import safe_name  # noqa: PLC0415

        return safe_name(next((each.name for each in self.host.cluster_members() if each.peer == peer), ""), peer)
