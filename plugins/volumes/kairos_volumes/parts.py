"""Creates the parts of the plugin on first use, and passes each request of a peer to the right part."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kairos_core import Finding, JobHost, KairosError, PeerId, Stream
from kairos_sdk.errors import OperationError
from kairos_sdk.peers.messages import Message
from kairos_volumes.peer_client import PeerClient
from kairos_volumes.settings import NAME, VolumeSettings

if TYPE_CHECKING:
    from kairos_sdk.blobs.transfer import Blobs

logger = logging.getLogger(__name__)

RUN_AGAIN = 10.0
"""Seconds until a part that has failed runs again."""

_PARTS = {
    "master": "cluster.master:Master",
    "owner": "backup.owner:Owner",
    "holder": "holding.holder:Holder",
    "handover": "holding.handover:Handover",
    "target": "restore.target:Target",
    "transfers": "transfers:Transfers",
    "storage_class": "provisioning.storage_class:StorageClass",
    "directories": "provisioning.directories:Directories",
    "supply": "restic.program:Supply",
    "commands": "backup.commands:Commands",
}
"""The class of each part. It is created with `Parts`, has a method `run`, and owns the directory of its name."""

_HANDLERS = {
    "volumes": "master",
    **dict.fromkeys(("room", "take", "hold", "abandon", "backups", "copy"), "holder"),
    "hand_over": "handover",
    **dict.fromkeys(("check", "stage", "swap", "abort"), "target"),
    "last_backup": "owner",
    **dict.fromkeys(("create_directory", "delete_directory"), "directories"),
    "restic": "supply",
    "run_commands": "commands",
}
"""The part that answers each request, in its method `on_REQUEST(caller, request)`."""


class Parts:
    """The state that the parts on one machine share. `stores` are the file stores from which peers may fetch."""

    def __init__(self, host: JobHost, tasks: asyncio.TaskGroup, settings: VolumeSettings, unix_started: float) -> None:
        self.host = host
        self.settings = settings
        self.me = host.identity.peer_id
        self.unix_started = unix_started
        self.directory = host.state_directory / NAME
        self.stores: list[Blobs] = []
        self._tasks = tasks
        self.client = PeerClient(host)
        self.findings: dict[str, Finding] = {}  # the problems of this machine, by the part that has found them
        self._started: dict[str, Any] = {}

    def start(self, name: str) -> Any:
        """Return a part, which runs in the background from now on."""
        if name not in self._started:
            module, _, kind = _PARTS[name].partition(":")
            part = self._started[name] = getattr(import_module(f"kairos_volumes.{module}"), kind)(self)
            self._tasks.create_task(_keep_running(part.run))
        return self._started[name]

    def resume(self) -> None:
        """Start the parts that have files from an earlier run."""
        for name in _PARTS:
            if (self.directory / name).exists():
                self.start(name)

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

    async def handle(self, caller: PeerId, request: Message, stream: Stream | None = None) -> Message | None:
        """Answer a request. Raises KairosError."""
        name = str(request.get("request"))
        if name == "blob" and stream is not None:
            from kairos_volumes.record import read_blob  # noqa: PLC0415 - a master may never need it

            blob = read_blob([request.get("digest"), request.get("size")])
            blobs = next((each for each in self.stores if each.store.has(blob)), None)
            return await blobs.serve(stream, request) if blobs else {"state": "missing"}
        if name not in _HANDLERS:
            raise OperationError("the Kairos version on this machine does not know the request. Upgrade Kairos")
        if name == "backups" and "holder" not in self._started:
            return {"records": []}
        if name == "restic" and not (self.directory / "restic").exists():
            return {}
        reply: Message = await getattr(self.start(_HANDLERS[name]), f"on_{name}")(caller, request)
        return reply

    def require_master(self, caller: PeerId) -> None:
        """Raise OperationError unless the caller is a master of this machine's cluster."""
        if (cluster := self.host.cluster) is None or caller not in cluster.masters:
            raise OperationError("only a master of the cluster may ask for this")

    def name_of(self, peer: PeerId) -> str:
        """Return a machine's name, in a form that is safe to show."""
        from kairos_core import safe_name  # noqa: PLC0415

        return safe_name(next((each.name for each in self.host.members() if each.peer == peer), ""), peer)


async def _keep_running(run: Callable[[], Awaitable[None]]) -> None:
    """Run a part. Its failure must not stop the others, and is logged once."""
    reported = ""
    while True:
        try:
            return await run()
        except Exception as error:
            if repr(error) != reported:
                logger.warning("volumes: %s", error, exc_info=not isinstance(error, KairosError | OSError))
            reported = repr(error)
        await asyncio.sleep(RUN_AGAIN)
