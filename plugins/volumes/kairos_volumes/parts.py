"""Creates the parts of the plugin on first use, and passes each request of a peer to the right part."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import cached_property
from typing import get_args

from kairos_core import PeerId, Stream
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_sdk.peers.messages import Message
from kairos_volumes.shared_parts import PartName, SharedParts
lazy from kairos_volumes.backup.dump_commands import Commands
lazy from kairos_volumes.backup.owner import Owner
lazy from kairos_volumes.cluster.master import Master
lazy from kairos_volumes.holding.handover import Handover
lazy from kairos_volumes.holding.holder import Holder
lazy from kairos_volumes.offsite.writer import Writer
lazy from kairos_volumes.provisioning.directories import Directories
lazy from kairos_volumes.provisioning.storage_class import StorageClass
lazy from kairos_volumes.record import read_blob
lazy from kairos_volumes.restic.program import Supply
lazy from kairos_volumes.restore.target import Target
lazy from kairos_volumes.transfers import Transfers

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

    @cached_property
    def master(self) -> Master:
        """The part that watches the volumes in Kubernetes, on a master."""
        return self.supervisor.add("master", Master(self))

    @cached_property
    def owner(self) -> Owner:
        """The part that backs up this node's volumes."""
        return self.supervisor.add("owner", Owner(self))

    @cached_property
    def holder(self) -> Holder:
        """The part that holds the backups of other nodes."""
        return self.supervisor.add("holder", Holder(self))

    @cached_property
    def handover(self) -> Handover:
        """The part that hands on this machine's backups before the machine is removed."""
        return self.supervisor.add("handover", Handover(self))

    @cached_property
    def target(self) -> Target:
        """The part that restores a volume onto this node."""
        return self.supervisor.add("target", Target(self))

    @cached_property
    def transfers(self) -> Transfers:
        """The part that finds backups on other machines, and passes files to and from an export."""
        return self.supervisor.add("transfers", Transfers(self))

    @cached_property
    def storage_class(self) -> StorageClass:
        """The part that adds the StorageClass and provisions its volumes, on a master."""
        return self.supervisor.add("storage_class", StorageClass(self))

    @cached_property
    def directories(self) -> Directories:
        """The part that creates and deletes the directories of provisioned volumes."""
        return self.supervisor.add("directories", Directories(self))

    @cached_property
    def supply(self) -> Supply:
        """The part that provides the restic program."""
        return self.supervisor.add("supply", Supply(self))

    @cached_property
    def commands(self) -> Commands:
        """The part that runs the pods' commands before a backup, on a master."""
        return self.supervisor.add("commands", Commands(self))

    def copy_offsite(self, settings: OffsiteSettings) -> None:
        """Keep the copy outside the cluster up to date from now on."""
        self.supervisor.start("offsite", lambda: Writer(self, settings).run())

    def start(self, name: PartName) -> None:
        # The part is created in its own task, so that a failure to create it does not affect the caller.
        self.supervisor.start(name, lambda: getattr(self, name).run())

    def resume(self) -> None:
        """Start the parts that have files from an earlier run."""
        for name in get_args(PartName):
            if (self.directory / name).exists():
                self.start(name)

    async def handle(self, caller: PeerId, request: Message, stream: Stream | None = None) -> Message | None:
        name = str(request.get("request"))
        if name == "blob" and stream is not None:
            blob = read_blob([request.get("digest"), request.get("size")])
            blobs = next((each for each in self.stores if each.store.has(blob)), None)
            return await blobs.serve(stream, request) if blobs else {"state": "missing"}
        if name == "token_orders":  # 0.8.0 refuses this request, and ignores such orders
            return {}
        if name not in _HANDLERS:
            raise OperationError("the Kairos version on this machine does not know the request. Upgrade Kairos")
        # Any member may ask these questions. An empty answer must not cost the memory of a part.
        has_started = self.supervisor.has_started
        if name == "backups" and not has_started("holder"):
            return {"records": []}
        if name == "progress" and not has_started("owner"):
            return {}
        if name == "restic" and not (self.directory / "restic").exists() and not has_started("transfers"):
            return {}
        handler = _HANDLERS[name](self)
        return await handler(caller, request)
