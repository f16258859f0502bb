"""Builds the parts of the plugin on one node, and lists them for the supervisor."""

from __future__ import annotations

import asyncio
import hashlib
import secrets
import threading
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Protocol, cast

from kairos_core import JobHost, Stream
from kairos_core.host.files import APPLIED_SETTINGS
from kairos_core.interfaces.supervision import Supervisor
from kairos_fleet.backup.backups import Backups
from kairos_fleet.backup.holdings import Holdings
from kairos_fleet.backup.mirror import keep_mirror
from kairos_fleet.certificates.renewal import Renewal
from kairos_fleet.definition.backups import BackupDefinition
from kairos_fleet.definition.keeper import Definitions
from kairos_fleet.definition.kept_release import KeptRelease
from kairos_fleet.definition.new_masters import NewMasters
from kairos_fleet.definition.record import KUBERNETES
from kairos_fleet.effects.backup_first import BackupFirst
from kairos_fleet.effects.encryption import LateEncryption
from kairos_fleet.effects.workers import WorkerRestart
from kairos_fleet.etcd.watch import EtcdWatch
from kairos_fleet.inventory.publisher import Inventory
from kairos_fleet.keys.holders import KeyHolders
from kairos_fleet.messages import Message
from kairos_fleet.offsite.backup_status import BackupStatus
from kairos_fleet.offsite.drill import Drill
from kairos_fleet.offsite.expectation import TOPIC as OFFSITE_TOPIC
from kairos_fleet.offsite.expectation import Expectation
from kairos_fleet.reachability import answer_ping
from kairos_fleet.rollout.drain_losses import DrainLosses
from kairos_fleet.rollout.driver import Callbacks, Rollouts
from kairos_fleet.rollout.kinds import Actions
from kairos_fleet.rollout.summary import Summary
from kairos_fleet.rollout.view import View
from kairos_fleet.settings import BackupSettings, FleetSettings
from kairos_fleet.storage import Blobs, BlobStore
from kairos_fleet.turns.local_turns import LocalTurns
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_sdk.peers.entries import publish_entry
from kairos_sdk.retention import RetentionSettings
lazy from kairos_fleet.workloads.pods import RestoredPods

if TYPE_CHECKING:
    from kairos_fleet.inventory.usage import Usage
    from kairos_fleet.remote.relay import Relay

POLL_TIME = 5.0
"""Seconds that an API request waits for a long operation. It must be below the timeout of the API client."""

MAX_OPERATIONS = 16
"""Long operations that API clients may have started, and whose results they have not read."""


class _SettingsAction(Protocol):
    async def serve_key(self, stream: Stream, request: Message) -> Message: ...


class Fleet:
    """The inventory, files, backups and rollouts of one node. `handlers` maps peer request names to functions."""

    def __init__(
        self,
        host: JobHost,
        settings: FleetSettings,
        backup: BackupSettings,
        offsite: OffsiteSettings,
        retention: RetentionSettings,
    ) -> None:
        # A machine that is moved to another cluster, even by mistake, keeps the backups of the previous one.
        scope = hashlib.sha256(host.network_secret("fleet scope") + host.me.cluster.encode()).hexdigest()[:16]
        self.host = host
        # The process ID would not identify this run: an agent that is not a service restarts with exec.
        self.agent_run = secrets.token_hex(8)
        self.directory = host.state_directory / "fleet" / scope
        self.settings = settings = settings.for_token(host)
        self._offsite = offsite
        # Guards the beginning and the end of a trial. A rollout and a first start of Kubernetes may both want one.
        self.trial_lock = threading.Lock()
        self.loaded_settings = b""
        with suppress(OSError):  # what this agent has started with; the file may be edited later
            self.loaded_settings = (host.state_directory / APPLIED_SETTINGS).read_bytes()
        self.inventory = Inventory(host, holds_backups=backup.hold, accepts=settings.accepts)
        files = host.files_directory / "fleet" / scope / "blobs"
        store = BlobStore(files, settings.quota_mb * 1_000_000, host.engine, is_bridge=host.is_bridge)
        self.blobs = Blobs(host, store)
        # The definition and the backups are built on the rollouts, which call them back only once they run.
        callbacks = Callbacks(
            take_backup=self._take_backup, in_force=self._in_force, with_later_steps=self._with_later_steps
        )
        self.rollouts = Rollouts(host, self.directory, self.blobs, Actions(self, settings.accepts), callbacks)
        self.inventory.is_upgrading = partial(self.rollouts.is_running, KUBERNETES)
        self.definitions = Definitions(host, self.directory, self.rollouts, self.inventory)
        self._expectation = Expectation(host, self.definitions, self.rollouts.actions)
        self.kept_release = KeptRelease(host, self.blobs, self.definitions, self.rollouts)
        holdings = Holdings(host, self.blobs, self.directory, BackupDefinition(self.definitions, store), retention)
        self.backups = Backups(holdings, self.inventory, backup)
        self.key_holders = KeyHolders(holdings, self.directory, lambda: self.definitions.current().uid)
        self.turns = LocalTurns(host, self.rollouts, self.inventory)
        self.backup_status = BackupStatus(self.backups, self.definitions)
        self.backup_first = BackupFirst(host, self._take_backup)
        self._encryption = LateEncryption(host, self.directory, self.rollouts, self.turns)
        self.worker_restart = WorkerRestart(host, self.directory, self.rollouts)
        self.drain_losses = DrainLosses(host, self.rollouts.view)
        self.new_masters = NewMasters(self.directory, self.definitions, self.inventory, self.rollouts.actions)
        self.etcd = EtcdWatch(host)
        renews = "certificates" in settings.accepts
        self.renewal = Renewal(host, self.directory, self.inventory, self.turns, is_automatic=renews)
        self.handlers: dict[str, Callable[[Stream, Message], Awaitable[Message | None]]] = {
            "blob": self.kept_release.serve,
            "downloads": self._serve_downloads,
            "ping": partial(answer_ping, host),
            "settings-key": self._serve_settings_key,
            "rebuild-task": lambda _, request: self.run_rebuild_task(request),
            "master-settings": self.definitions.serve_master_settings,
            "settings-target": self.definitions.serve_settings_target,
            "master-check": self.new_masters.serve_check,
            "master-needs": self.new_masters.serve_needs,
            "master-files": self.new_masters.serve_files,
            "running-pods": self._serve_restored_pods,
            "stop-pods": self._serve_restored_pods,
            "remote": lambda stream, _: self.remote.answers.serve(stream),
            "usage": lambda *_: self.usage.of(host.me.peer),
            "drain-losses": lambda _, request: self.drain_losses.answer(request),
            **self.backups.handlers,
        }
        self.drill = Drill(host)
        self._operations: dict[str, asyncio.Task[Any]] = {}

    @cached_property
    def remote(self) -> Relay:
        """The handlers that send and answer requests for other machines' logs and findings. Loaded on first use."""
        from kairos_fleet.remote.answer import Answers  # noqa: PLC0415
        from kairos_fleet.remote.relay import Relay  # noqa: PLC0415

        return Relay(Answers(self.host, self.settings.accepts, self.etcd))

    @cached_property
    def restored_pods(self) -> RestoredPods:
        """The steps that stop pods during a restore. Loaded on first use."""
        return RestoredPods(self.host, self.inventory, self.poll)

    @cached_property
    def usage(self) -> Usage:
        """The resource usage of this machine and its peers. Loaded on first use."""
        from kairos_fleet.inventory.usage import Usage  # noqa: PLC0415

        return Usage(self.host)

    def start(self, supervisor: Supervisor) -> None:
        """Start the parts. Their findings appear in this order."""
        supervisor.add("inventory", self.inventory)
        supervisor.add("files", self.blobs)
        supervisor.report("backup-status", self.backup_status)
        supervisor.add("backups", self.backups)
        supervisor.add("key-holders", self.key_holders)
        supervisor.add("etcd", self.etcd)
        supervisor.add("rollouts", self.rollouts)
        supervisor.add("definition", self.definitions)
        supervisor.add("turns", self.turns)
        supervisor.add("certificates", self.renewal)
        supervisor.report("backup-first", self.backup_first)
        supervisor.add("encryption", self._encryption)
        supervisor.add("worker-restart", self.worker_restart)
        supervisor.add("kept-release", self.kept_release)
        supervisor.add("expected-copies", self._expectation)
        supervisor.add("drill", self.drill)
        supervisor.start("mirror", partial(keep_mirror, self.backups))
        supervisor.start("offsite", self._keep_offsite_copy)
        supervisor.start("restored-pods", self._follow_restores)
        supervisor.start("operations", self._end_operations_at_exit)

    async def handle(self, stream: Stream, request: Message) -> Message | None:
        """Answer the request of a peer. Raises KairosError."""
        handler = self.handlers.get(str(request.get("request")))
        if handler is None:
            raise OperationError("the Kairos version on this machine does not know the request. Upgrade Kairos")
        return await handler(stream, request)

    async def poll(self, name: str, start: Callable[[], Coroutine[Any, Any, Any]]) -> Message:
        """Start a long operation if it is not running, and wait a few seconds for its result. Re-raises its error.

        Returns `{"done": False}`, after which the client asks again, or `{"done": True, "result": …}`.
        """
        if name not in self._operations:
            self._forget_one()
            self._operations[name] = asyncio.create_task(start())
        task = self._operations[name]
        await asyncio.wait({task}, timeout=POLL_TIME)
        if not task.done():
            return {"done": False}
        self._operations.pop(name, None)
        if task.cancelled():
            raise OperationError("the agent has stopped the operation. Try again")
        return {"done": True, "result": task.result()}

    async def run_rebuild_task(self, request: Message) -> Message:
        """Start or continue a signed task of a rebuild, and answer like `poll`. Raises KairosError."""
        from kairos_fleet.offsite.rebuild_tasks import carry_out, verify_task  # noqa: PLC0415 - rarely needed

        task = verify_task(self.host, request)
        return await self.poll(f"rebuild {task}", partial(carry_out, self.host, self.blobs, task))

    def _served_uid(self) -> str | None:
        """Return the cluster's UID, "" if it is unknown, and None while a restore may be bringing another one."""
        definition = self.definitions.current()
        cluster = self.host.cluster
        return definition.uid if cluster is None or definition.origin == cluster.origin else None

    async def _end_operations_at_exit(self) -> None:
        try:
            await asyncio.Future()
        finally:
            tasks = list(self._operations.values())
            self._operations.clear()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _keep_offsite_copy(self) -> None:
        if self._offsite.destination and not self.host.is_bridge:
            from kairos_fleet.offsite.writer import Writer  # noqa: PLC0415 - most machines write no copy

            await Writer(self.backups, self._offsite, self._served_uid, self.kept_release).run()
        else:
            publish_entry(self.host, OFFSITE_TOPIC, None)

    async def _follow_restores(self) -> None:
        if self.host.engine is not None:
            await self.host.wait_until(lambda: self.host.cluster and self.host.cluster.origin)
            await self.restored_pods.run()

    async def _serve_restored_pods(self, stream: Stream, request: Message) -> Message:
        return await self.restored_pods.serve(stream, request)

    async def _take_backup(self) -> None:
        await self.backups.create()

    def _in_force(self, view: View) -> View:
        return self.definitions.in_force(view)

    def _with_later_steps(self, summary: Summary) -> Summary:
        return self._encryption.with_progress(summary)

    async def _serve_downloads(self, stream: Stream, request: Message) -> Message:
        return (await self.blobs.downloads_of(self.host.me.peer)).to_json()

    async def _serve_settings_key(self, stream: Stream, request: Message) -> Message:
        action = cast("_SettingsAction", self.rollouts.actions.of("settings"))
        return await action.serve_key(stream, request)

    def _forget_one(self) -> None:
        if len(self._operations) >= MAX_OPERATIONS:
            name = next((name for name, task in self._operations.items() if task.done()), None)
            if name is None:
                raise OperationError(f"{MAX_OPERATIONS} operations are already running. Try again later")
            self._operations.pop(name).exception()  # its client is gone
