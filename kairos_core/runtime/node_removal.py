"""Expels leaving nodes from the cluster: a background task of a master, one node after the other."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from kairos_core.cluster.node_removal import NodeRemoval, with_secrets_of
from kairos_core.cluster.view import RemovalStatus, shortened
from kairos_core.errors import EngineError
from kairos_core.interfaces import Engine
from kairos_core.settings import SecretStr

logger = logging.getLogger(__name__)

EXPEL_AGAIN = 10.0
"""Seconds until the expulsion of a node is tried again after a failure."""


LOOK_FOR_REVOKED = 60.0
"""Seconds, for each revoked machine, between two looks for nodes that have registered again. Each runs kubectl."""


class NodeRemovalDriver:
    """Expels the wanted nodes, and calls `tell` with the outcome for each."""

    def __init__(self, engine: Engine, tell: Callable[[NodeRemoval, RemovalStatus], None]) -> None:
        self._engine, self._tell = engine, tell
        self.kubeconfig: SecretStr | None = None
        self._wanted: tuple[NodeRemoval, ...] = ()
        self._named = asyncio.Event()
        self._round: asyncio.Task[None] | None = None
        self._told: dict[NodeRemoval, RemovalStatus] = {}  # the last report on each revoked node

    def want(self, wanted: tuple[NodeRemoval, ...]) -> None:
        """Set the nodes to expel from now on; a node with a farewell is no longer among them.

        A new revocation interrupts other work, such as a drain that a disruption budget blocks for minutes.
        """
        if wanted != self._wanted:
            if self._round is not None and any(each.is_revoked and each not in self._wanted for each in wanted):
                self._round.cancel()
            self._wanted = wanted
            self._named.set()

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(LOOK_FOR_REVOKED * sum(each.is_revoked for each in self._wanted) or None):
                    await self._named.wait()
            self._named.clear()
            async with asyncio.TaskGroup() as tasks:
                self._round = tasks.create_task(self._expel_all())

    async def _expel_all(self) -> None:
        failed = False
        for each in sorted(self._wanted, key=lambda each: not each.is_revoked or each in self._told):
            farewell = await (self._expel_revoked(each) if each.is_revoked else self._expel(each))
            failed |= not farewell.is_done
            self._report(each, farewell)
        if failed:
            await asyncio.sleep(EXPEL_AGAIN)
            self._named.set()

    def _report(self, each: NodeRemoval, farewell: RemovalStatus) -> None:
        if each.is_revoked:
            before = self._told.get(each)
            known = before.secrets or () if before else ()
            if new := [name for name in farewell.secrets or () if name not in known]:
                logger.warning("the revoked node %s could read the Secrets %s", each.node_name, ", ".join(new))
            self._told[each] = with_secrets_of(farewell, before)
        self._tell(each, farewell)

    async def _expel_revoked(self, each: NodeRemoval) -> RemovalStatus:
        """Force-delete a revoked node's pods, expel it, and check that no pod is left to give it access to Secrets."""
        from kairos_core.kubernetes.node_pods import NodePods  # noqa: PLC0415 - few networks ever need it

        if self.kubeconfig is None:
            return await self._expel(each)
        pods, is_listed = NodePods(self.kubeconfig.get_secret_value(), each.node_name), False
        with suppress(EngineError):  # `remove` reports it; a master must leave etcd in any case
            found, is_listed = await pods.list(), True
            if found or each not in self._told:  # publish the Secrets before the pods that name them are gone
                message = self._told[each].message if each in self._told else ""
                self._report(each, RemovalStatus(is_done=False, message=message, secrets=tuple(sorted(pods.secrets))))
            await pods.cordon()
            await pods.delete(found)
        async with asyncio.TaskGroup() as tasks:
            deleting = tasks.create_task(pods.keep_deleting())
            farewell = await self._expel(each)
            deleting.cancel()
        try:
            await pods.remove()
            is_listed = True
        except EngineError as error:
            logger.error("%s", error)
            farewell = RemovalStatus(is_done=False, message=shortened(str(error)))
        return replace(farewell, secrets=tuple(sorted(pods.secrets)) if is_listed else None)

    async def _expel(self, each: NodeRemoval) -> RemovalStatus:
        logger.log(logging.DEBUG if each.is_revoked else logging.INFO, "taking %s out of the cluster", each.node_name)
        try:
            await self._engine.expel(each.node_name)
        except EngineError as error:
            reason = str(error)
        except Exception as error:  # a plugin's mistake must not end the node
            logger.exception("the engine failed")
            reason = f"the engine failed with {error!r}; see the master's log"
        else:
            return RemovalStatus(is_done=True, stopped=each.stopped)
        logger.error("%s", reason)
        return RemovalStatus(is_done=False, message=shortened(reason))
