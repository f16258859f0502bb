"""Creates the parts of the plugin on first use, and passes each request of a peer to the right part."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import cached_property
from typing import TYPE_CHECKING, Protocol, get_args

from kairos_core import JobHost, KairosError, PeerId, Stream
from kairos_sdk.errors import OperationError
from kairos_sdk.peers.messages import Message
from kairos_sdk.retention import RetentionSettings
from kairos_volumes.settings import VolumeSettings
from kairos_volumes.shared_parts import PartName, SharedParts

if TYPE_CHECKING:
    from kairos_sdk.offsite_settings import OffsiteSettings
    from kairos_volumes.backup.dump_commands import Commands
    from kairos_volumes.backup.owner import Owner
    from kairos_volumes.cluster.master import Master
    from kairos_volumes.holding.handover import Handover
    from kairos_volumes.holding.holder import Holder
    from kairos_volumes.provisioning.directories import Directories
    from kairos_volumes.provisioning.storage_class import StorageClass
    from kairos_volumes.restic.program import Supply
    from kairos_volumes.restore.target import Target
    from kairos_volumes.transfers import Transfers

logger = logging.getLogger(__name__)

RUN_AGAIN = 10.0
"""Seconds until a part that has failed runs again."""


class _Part(Protocol):
    async def run(self) -> None: ...


_Handler = Callable[[PeerId, Message], Awaitable[Message]]

_HANDLERS: dict[str, Callable[[Parts], _Handler]] = {
    "volumes": lambda parts: parts.master.on_volumes,
    "room": lambda parts: parts.holder.on_room,
    "take": lambda parts: parts.holder.on_take,
    "hold": lambda parts: parts.holder.on_hold,
    "received": lambda parts: parts.holder.on_received,
    "abandon": lambda parts: parts.holder.on_abandon,
    "backups": lambda parts: parts.holder.on_backups,
    "copy": lambda parts: parts.holder.on_copy,
    "hand_over": lambda parts: parts.handover.on_hand_over,
    "check": lambda parts: parts.target.on_check,
    "stage": lambda parts: parts.target.on_stage,
    "swap": lambda parts: parts.target.on_swap,
    "abort": lambda parts: parts.target.on_abort,
    "progress": lambda parts: parts.owner.on_progress,
    "directory": lambda parts: parts.owner.on_directory,
    "last_backup": lambda parts: parts.owner.on_last_backup,
    "create_directory": lambda parts: parts.directories.on_create_directory,
    "delete_directory": lambda parts: parts.directories.on_delete_directory,
    "restic": lambda parts: parts.supply.on_restic,
    "run_commands": lambda parts: parts.commands.on_run_commands,
}
"""Returns the method that answers each request. These are functions, so that only the part that is asked starts."""


class Parts(SharedParts):
    """The parts on one machine. The first use of a property imports its part, and runs it in the background."""

    def __init__(
        self,
        host: JobHost,
        tasks: asyncio.TaskGroup,
        settings: VolumeSettings,
        retention: RetentionSettings | None = None,
    ) -> None:
        super().__init__(host, settings, retention or RetentionSettings())
        self._tasks = tasks
        self._is_copying_offsite = False

    @cached_property
    def master(self) -> Master:
        """The part that watches the volumes in Kubernetes, on a master."""
        from kairos_volumes.cluster.master import Master  # noqa: PLC0415

        return self._run(Master(self))

    @cached_property
    def owner(self) -> Owner:
        """The part that backs up this node's volumes."""
        from kairos_volumes.backup.owner import Owner  # noqa: PLC0415

        return self._run(Owner(self))

    @cached_property
    def holder(self) -> Holder:
        """The part that holds the backups of other nodes."""
        from kairos_volumes.holding.holder import Holder  # noqa: PLC0415

        return self._run(Holder(self))

    @cached_property
    def handover(self) -> Handover:
        """The part that hands on this machine's backups before the machine is removed."""
        from kairos_volumes.holding.handover import Handover  # noqa: PLC0415

        return self._run(Handover(self))

    @cached_property
    def target(self) -> Target:
        """The part that restores a volume onto this node."""
        from kairos_volumes.restore.target import Target  # noqa: PLC0415

        return self._run(Target(self))

    @cached_property
    def transfers(self) -> Transfers:
        """The part that finds backups on other machines, and passes files to and from an export."""
        from kairos_volumes.transfers import Transfers  # noqa: PLC0415

        return self._run(Transfers(self))

    @cached_property
    def storage_class(self) -> StorageClass:
        """The part that adds the StorageClass and provisions its volumes, on a master."""
        from kairos_volumes.provisioning.storage_class import StorageClass  # noqa: PLC0415

        return self._run(StorageClass(self))

    @cached_property
    def directories(self) -> Directories:
        """The part that creates and deletes the directories of provisioned volumes."""
        from kairos_volumes.provisioning.directories import Directories  # noqa: PLC0415

        return self._run(Directories(self))

    @cached_property
    def supply(self) -> Supply:
        """The part that provides the restic program."""
        from kairos_volumes.restic.program import Supply  # noqa: PLC0415

        return self._run(Supply(self))

    @cached_property
    def commands(self) -> Commands:
        """The part that runs the pods' commands before a backup, on a master."""
        from kairos_volumes.backup.dump_commands import Commands  # noqa: PLC0415

        return self._run(Commands(self))

    def copy_offsite(self, settings: OffsiteSettings) -> None:
        """Keep the copy outside the cluster up to date from now on."""
        if not self._is_copying_offsite:
            from kairos_volumes.offsite.writer import Writer  # noqa: PLC0415

            self._is_copying_offsite = True
            self._run(Writer(self, settings))

    def start(self, name: PartName) -> object:
        return getattr(self, name)

    def resume(self) -> None:
        """Start the parts that have files from an earlier run."""
        for name in get_args(PartName):
            if (self.directory / name).exists():
                self.start(name)

    def _run[P: _Part](self, part: P) -> P:
        self._tasks.create_task(_keep_running(part.run))
        return part

    def _has_started(self, name: PartName) -> bool:
        return name in vars(self)  # where `cached_property` keeps its result

    async def handle(self, caller: PeerId, request: Message, stream: Stream | None = None) -> Message | None:
        name = str(request.get("request"))
        if name == "blob" and stream is not None:
            from kairos_volumes.record import read_blob  # noqa: PLC0415 - a master may never need it

            blob = read_blob([request.get("digest"), request.get("size")])
            blobs = next((each for each in self.stores if each.store.has(blob)), None)
            return await blobs.serve(stream, request) if blobs else {"state": "missing"}
        if name == "token_orders":  # 0.8.0 refuses this request, and ignores such orders
            return {}
        if name not in _HANDLERS:
            raise OperationError("the Kairos version on this machine does not know the request. Upgrade Kairos")
        # Any member may ask these questions. An empty answer must not cost the memory of a part.
        if name == "backups" and not self._has_started("holder"):
            return {"records": []}
        if name == "progress" and not self._has_started("owner"):
            return {}
        if name == "restic" and not (self.directory / "restic").exists() and not self._has_started("transfers"):
            return {}
        handler = _HANDLERS[name](self)
        return await handler(caller, request)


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
