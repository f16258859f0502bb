"""Drains and removes leaving nodes, one at a time, in a background task on a master."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace

from kairos_core.cluster.removal.node_removal import NodeRemoval, with_secrets_of
from kairos_core.cluster.view import RemovalStatus, shortened
from kairos_core.errors import EngineError
from kairos_core.interfaces import Engine
from kairos_core.runtime.clock import wait_until_set
from kairos_core.settings import SecretStr

logger = logging.getLogger(__name__)

RETRY_INTERVAL = 10.0
"""Seconds until a failed node removal is retried."""


REVOKED_CHECK_INTERVAL = 60.0
"""Seconds, per revoked machine, between checks for nodes that have registered again. Each check runs kubectl."""


class NodeRemovalDriver:
    """Drains and removes the requested Kubernetes nodes, and reports each node's removal status to a callback."""

    def __init__(self, engine: Engine, tell: Callable[[NodeRemoval, RemovalStatus], None]) -> None:
        self._engine = engine
        self._publish = tell
        self.kubeconfig: SecretStr | None = None
        self.has_passed_on: Callable[[NodeRemoval], Awaitable[bool]] | None = None
        """Returns True if a revoked machine's name now belongs to the Node of another one."""
        self.prepare: Callable[[NodeRemoval], Awaitable[bool]] | None = None
        """Awaited before a removal, unless the node is revoked. If it returns False, the Node is left alone."""
        self._wanted: tuple[NodeRemoval, ...] = ()
        self._current: NodeRemoval | None = None
        self._changed = asyncio.Event()
        self._round: asyncio.Task[None] | None = None
        self._reported: dict[NodeRemoval, RemovalStatus] = {}  # the last report on each revoked node

    def want(self, wanted: tuple[NodeRemoval, ...]) -> None:
        """Set the list of Kubernetes nodes to remove. The list must omit nodes whose removal is complete.

        A new revocation interrupts other work, such as a drain that a disruption budget blocks for minutes. The
        removal of a stopped node ends when it is no longer wanted, because that machine may register its Node again.
        """
        if wanted != self._wanted:
            is_outdated = self._current is not None and self._current.stopped and self._current not in wanted
            is_urgent = any(each.is_revoked and each not in self._wanted for each in wanted)
            if self._round is not None and (is_outdated or is_urgent):
                self._round.cancel()
            self._wanted = wanted
            self._changed.set()

    async def run(self) -> None:
        while True:
            revoked = sum(each.is_revoked for each in self._wanted)
            await wait_until_set(self._changed, REVOKED_CHECK_INTERVAL * revoked or None)
            self._changed.clear()
            async with asyncio.TaskGroup() as tasks:
                self._round = tasks.create_task(self._remove_all())

    async def _remove_all(self) -> None:
        failed = False
        for each in sorted(self._wanted, key=lambda each: not each.is_revoked or each in self._reported):
            if each not in self._wanted:
                continue
            self._current = each
            try:
                status = await (self._remove_revoked(each) if each.is_revoked else self._remove(each))
            finally:
                self._current = None
            failed |= not status.is_done
            self._report(each, status)
        if failed:
            await asyncio.sleep(RETRY_INTERVAL)
            self._changed.set()

    def _report(self, each: NodeRemoval, status: RemovalStatus) -> None:
        if each.is_revoked:
            before = self._reported.get(each)
            known = before.secrets or () if before else ()
            if new := [name for name in status.secrets or () if name not in known]:
                logger.warning(
                    "the revoked node %s had access to these Kubernetes Secrets: %s", each.node_name, ", ".join(new)
                )
            self._reported[each] = with_secrets_of(status, before)
        self._publish(each, status)

    async def _remove_revoked(self, each: NodeRemoval) -> RemovalStatus:
        """Remove a revoked node and force-delete its pods, so that no pod remains to give it access to Secrets."""
        from kairos_core.kubernetes.node_pods import NodePods  # noqa: PLC0415 - few networks ever need it

        if self.kubeconfig is None:
            return await self._remove(each)
        try:
            if self.has_passed_on and await self.has_passed_on(each):
                return RemovalStatus(is_done=True, stopped=each.stopped)
        except EngineError as error:
            return RemovalStatus(is_done=False, message=shortened(str(error)))
        pods = NodePods(self.kubeconfig.get_secret_value(), each.node_name)
        is_listed = False
        with suppress(EngineError):  # `remove` reports it; a master must leave etcd in any case
            found = await pods.list()
            is_listed = True
            if found or each not in self._reported:  # publish the Secrets before the pods that name them are gone
                message = self._reported[each].message if each in self._reported else ""
                self._report(each, RemovalStatus(is_done=False, message=message, secrets=tuple(sorted(pods.secrets))))
            await pods.cordon()
            await pods.delete(found)
        async with asyncio.TaskGroup() as tasks:
            deleting = tasks.create_task(pods.keep_deleting())
            status = await self._remove(each)
            deleting.cancel()
        try:
            await pods.remove()
            is_listed = True
        except EngineError as error:
            logger.error("%s", error)
            status = RemovalStatus(is_done=False, message=shortened(str(error)))
        return replace(status, secrets=tuple(sorted(pods.secrets)) if is_listed else None)

    async def _remove(self, each: NodeRemoval) -> RemovalStatus:
        logger.log(logging.DEBUG if each.is_revoked else logging.INFO, "removing %s from the cluster", each.node_name)
        try:
            if self.prepare and not each.is_revoked and not await self.prepare(each):
                return RemovalStatus(is_done=True, stopped=each.stopped)
            await self._expel(each)
            if not each.is_revoked:
                await self._delete_remaining_pods(each.node_name)
        except EngineError as error:
            reason = str(error)
        except Exception as error:  # a plugin bug must not stop the node
            logger.exception("the engine failed")
            reason = f"the engine failed with {error!r}; see the master's log"
        else:
            return RemovalStatus(is_done=True, stopped=each.stopped)
        logger.error("%s", reason)
        return RemovalStatus(is_done=False, message=shortened(reason))

    async def _expel(self, each: NodeRemoval) -> None:
        """Drain and delete a Node. The drain of a dead machine would wait until Kubernetes notices, for 50 seconds."""
        from kairos_core.kubernetes.node_pods import NodePods  # noqa: PLC0415 - few networks ever need it

        if not each.is_offline or self.kubeconfig is None:
            return await self._engine.expel(each.node_name)
        pods = NodePods(self.kubeconfig.get_secret_value(), each.node_name)
        finishing = asyncio.create_task(pods.keep_finishing_evictions())
        try:
            return await self._engine.expel(each.node_name)
        finally:
            finishing.cancel()
            await asyncio.gather(finishing, return_exceptions=True)

    async def _delete_remaining_pods(self, node_name: str) -> None:
        """Delete the pods that a drain skips, such as those of DaemonSets. After a failure, Kubernetes does it later.

        A machine that rejoins before then may get another pod subnet, and these pods would keep unreachable addresses.
        """
        from kairos_core.kubernetes.node_pods import NodePods  # noqa: PLC0415 - few networks ever need it

        if self.kubeconfig is not None:
            pods = NodePods(self.kubeconfig.get_secret_value(), node_name)
            with suppress(EngineError):  # pods with finalizers are left to their controllers
                await pods.delete([pod for pod in await pods.list() if not pod["metadata"].get("finalizers")])
