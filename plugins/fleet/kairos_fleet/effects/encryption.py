"""Encrypts the Secrets of a running cluster, once all its masters have the setting for that.

Each master that starts without a key publishes its stage in the topic `fleet-encryption`, until it has finished:

    {"stage": "on trial" | "waiting" | "has key", "error": why its last step has failed}

Each step takes a turn, so only one master creates the key, and only one is down at a time.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from kairos_app.install.trial import Trial
from kairos_core import ClusterObjects, EngineError, EngineState, Finding, JobHost, KairosError, PeerId, Severity
from kairos_core.interfaces.job import Activity
from kairos_core.interfaces.secrets_encryption import KeyState, SecretsEncryption
from kairos_core.model import Command, FindingKind, Remedy
from kairos_fleet.definition.record import SETTINGS
from kairos_fleet.files import write_file
from kairos_fleet.rollout.driver import Rollouts
from kairos_fleet.rollout.health import wait_until_ready
from kairos_fleet.rollout.summary import Status, Summary, list_names
from kairos_fleet.turns.local_turns import MAX_ERROR, LocalTurns
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.peers.entries import publish_entry
from kairos_sdk.text import clean

logger = logging.getLogger(__name__)

TOPIC = "fleet-encryption"
"""The topic in which a master says whether it has the new key for Secrets, and why its last step has failed."""

POLL = 2.0
"""Seconds between two looks at the other masters, while this one has not finished."""

RETRY = 60.0
"""Seconds until a step that has failed is tried again."""

QUIET_FAILURES = 2
"""Failures in a row that are only logged. The API server may refuse a step just after its start."""

_ON_TRIAL = "on trial"
_WAITING = "waiting"
_HAS_KEY = "has key"
_ACTIVITY = "encrypting the Secrets"
_NOT_ENCRYPTED = FindingKind("secrets-not-encrypted", delay=600)


class LateEncryption:
    """Takes this master's steps, and reports the progress of all masters on every machine."""

    def __init__(self, host: JobHost, directory: Path, rollouts: Rollouts, turns: LocalTurns) -> None:
        self._host = host
        self._rollouts = rollouts
        self._turns = turns
        self._unfinished = directory / "encrypting"  # has the masters at the time when this one found no key
        self._error = ""

    async def run(self) -> None:
        """Look at the key each time that Kubernetes has become ready on this master, until cancelled."""
        host = self._host
        engine = host.engine.secrets_encryption() if host.engine else None
        while engine is not None:
            await host.wait_until(self._is_ready_master)
            failures = 0
            while self._is_master():
                try:
                    if self._is_ready_master() and await self._advance(engine):
                        break
                    failures = 0
                    self._error = ""
                    await asyncio.sleep(POLL)
                except KairosError as error:
                    logger.warning("cannot encrypt the Secrets: %s", error)
                    failures += 1
                    self._error = host.redact(str(error))[:MAX_ERROR] if failures > QUIET_FAILURES else ""
                    await asyncio.sleep(RETRY if self._error else 5 * POLL)
            publish_entry(host, TOPIC, None)
            await host.wait_until(lambda: not self._is_ready_master())

    def with_progress(self, summary: Summary) -> Summary:
        """Return the summary of a rollout. One that brings new settings is not complete until they are in effect."""
        if summary.kind not in (SETTINGS, "restart") or summary.status is not Status.COMPLETE:
            return summary
        if error := self._failure():
            return replace(summary, status=Status.HALTED, message=f"{error}. The master keeps trying")
        if self._is_under_way():
            return replace(summary, status=Status.RUNNING, message=_ACTIVITY, is_waiting=True)
        return summary

    def activities(self) -> Sequence[Activity]:
        """Return the encryption while it is in progress. For commands that wait, it is one long restart."""
        if not self._is_under_way():
            return ()
        masters = tuple(sorted(self._entries()))
        follow = "kairos status --watch"
        title = "Encryption of Secrets"
        return [Activity(kind="restart", title=title, machines=masters, message=_ACTIVITY, follow_command=follow)]

    def examine(self) -> Sequence[Finding]:
        """Return a finding if the encryption has failed, or cannot begin."""
        cluster = self._host.cluster
        if error := self._failure():
            remedy = Remedy("the master keeps trying. On it, see: ", Command("kairos engine logs"))
        elif cluster and self._entries() and not self._is_under_way():
            names = list_names(self._rollouts.view(), sorted(cluster.masters - self._entries().keys()))
            error = f"{names}: this master lacks the setting for that, or has a key of its own"
            remedy = Remedy("give all masters the same settings")
        else:
            return ()
        return [
            Finding("secrets", Severity.WRONG, f"the Secrets are not encrypted: {error}", remedy, kind=_NOT_ENCRYPTED)
        ]

    async def _advance(self, engine: SecretsEncryption) -> bool:
        """Take the next step if the other masters allow it. Return True if none is left. Raises KairosError."""
        state = await asyncio.to_thread(engine.state)
        with disk_errors(f"write {self._unfinished}"):
            is_begun = await asyncio.to_thread(self._unfinished.exists)
            if state is KeyState.MISSING and not is_begun:
                await finish_in_thread(write_file, self._unfinished, self._masters())
            elif state is KeyState.OFF or not is_begun:
                await asyncio.to_thread(self._unfinished.unlink, missing_ok=True)
                return True
        if state is KeyState.MISSING and Trial(self._host.state_directory).is_open:  # the setting may be taken back
            self._publish(_ON_TRIAL)
            return False
        self._publish(_HAS_KEY if state is KeyState.PRESENT else _WAITING)
        stages = {peer: each.get("stage") for peer, each in self._entries().items()}
        if state is KeyState.PRESENT:
            if any(each != _HAS_KEY for each in stages.values()):  # it may still write clear text
                return False
            await self._finish(engine)
            return True
        if state is KeyState.MISSING and _HAS_KEY in stages.values():
            await self._restart(engine)
            if await asyncio.to_thread(engine.state) is KeyState.MISSING:
                raise OperationError("Kubernetes has restarted, but has not got the key of the other masters")
        elif state is KeyState.UNFINISHED or (_ON_TRIAL not in stages.values() and self._is_first_of_all()):
            await self._create_key(engine, state)
        return False

    async def _create_key(self, engine: SecretsEncryption, state: KeyState) -> None:
        """Create the key. If the masters have changed, restart instead: a former one may have left a key to use."""
        masters = self._masters()
        with disk_errors(f"update {self._unfinished}"):
            if await asyncio.to_thread(self._unfinished.read_bytes) != masters:
                await self._restart(engine)
                await finish_in_thread(write_file, self._unfinished, masters)
                return
        async with self._turns.turn("to create the key for Secrets"):
            if self._masters() == masters:
                await engine.create_key()
                self._publish(_HAS_KEY)
        if state is KeyState.UNFINISHED:
            await self._restart(engine)

    async def _restart(self, engine: SecretsEncryption) -> None:
        async with self._turns.turn("with the key for Secrets"):
            async with self._host.engine_maintenance("restarting with the key for Secrets"):
                await self._stop_kubernetes()
                await finish_in_thread(engine.prepare_start)
            await wait_until_ready(self._host)

    async def _finish(self, engine: SecretsEncryption) -> None:
        """Rewrite what other masters have written without the key, and erase the clear text from the history."""
        from kairos_fleet.etcd.member import EtcdMember  # noqa: PLC0415 - few agents need it

        host = self._host
        async with self._turns.turn("to erase the clear text of Secrets"):
            await self._rewrite_secrets()
            if await asyncio.to_thread(lambda: engine.has_history_to_erase):
                async with host.engine_maintenance("erasing the clear text of Secrets"):
                    await self._stop_kubernetes()
                    await finish_in_thread(engine.erase_history)
            elif host.engine and (credentials := await asyncio.to_thread(host.engine.etcd_credentials)):
                await EtcdMember(credentials).shrink()
            await wait_until_ready(host)
        with disk_errors(f"delete {self._unfinished}"):
            await asyncio.to_thread(self._unfinished.unlink)
        logger.info("all Secrets are encrypted")

    async def _rewrite_secrets(self) -> None:
        """Patch each Secret with nothing. The API server then stores those again that lack the current key."""
        if self._host.kubeconfig is None:
            raise EngineError("this master has no kubeconfig yet")
        objects = ClusterObjects(self._host.kubeconfig.get_secret_value(), "kairos-fleet")
        for secret in await objects.list("Secret", only_metadata=True):
            metadata = secret["metadata"]
            try:
                await objects.amend({"apiVersion": "v1", "kind": "Secret", "metadata": metadata}, {})
            except EngineError:
                present = await objects.get("Secret", metadata["namespace"], metadata["name"])
                if present and present["metadata"]["resourceVersion"] == metadata["resourceVersion"]:
                    raise  # otherwise someone else has just written or deleted it

    async def _stop_kubernetes(self) -> None:
        if self._host.engine and (service := await self._host.engine.service()):
            await service.stop()

    def _masters(self) -> bytes:
        return " ".join(map(str, sorted(self._host.cluster.masters if self._host.cluster else ()))).encode()

    def _is_first_of_all(self) -> bool:
        return self._is_under_way() and self._host.me.peer == min(self._entries())

    def _publish(self, stage: str) -> None:
        publish_entry(self._host, TOPIC, {"stage": stage, "error": self._error})

    def _entries(self) -> dict[PeerId, Mapping[str, Any]]:
        masters = self._host.cluster.masters if self._host.cluster else frozenset()
        return {peer: each for peer, each in self._host.cluster_entries(TOPIC).items() if peer in masters}

    def _is_under_way(self) -> bool:
        """Return True if all masters wait for the key, or one has it and has not finished."""
        entries = self._entries()
        cluster = self._host.cluster
        has_key = any(each.get("stage") == _HAS_KEY for each in entries.values())
        return has_key or (cluster is not None and bool(entries) and entries.keys() == cluster.masters)

    def _failure(self) -> str:
        for peer, entry in sorted(self._entries().items()):
            if error := clean(entry.get("error"), MAX_ERROR):
                return f"{self._rollouts.view().name(peer)}: {error}"
        return ""

    def _is_master(self) -> bool:
        cluster = self._host.cluster
        return cluster is not None and self._host.me.peer in cluster.masters

    def _is_ready_master(self) -> bool:
        return self._is_master() and self._host.engine_state is EngineState.READY
