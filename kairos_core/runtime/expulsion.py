"""Expels leaving nodes from the cluster: a background task of a master, one node after the other."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from kairos_core.cluster.departure import Expulsion
from kairos_core.cluster.view import Farewell, shortened
from kairos_core.errors import EngineError
from kairos_core.interfaces import Engine
from kairos_core.settings import SecretStr

logger = logging.getLogger(__name__)

EXPEL_AGAIN = 10.0
"""Seconds until the expulsion of a node is tried again after a failure."""


LOOK_FOR_REVOKED = 60.0
"""Seconds, for each revoked machine, between two looks for nodes that have registered again. Each runs kubectl."""


class Expeller:
    """Expels the wanted nodes, and calls `tell` with the outcome for each."""

    def __init__(self, engine: Engine, tell: Callable[[Expulsion, Farewell], None]) -> None:
        self._engine, self._tell = engine, tell
        self.kubeconfig: SecretStr | None = None
        self._wanted: tuple[Expulsion, ...] = ()
        self._named = asyncio.Event()
        self._listed: set[Expulsion] = set()

    def want(self, wanted: tuple[Expulsion, ...]) -> None:
        """Set the nodes to expel from now on; a node with a farewell is no longer among them."""
        if wanted != self._wanted:
            self._wanted = wanted
            self._named.set()

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(LOOK_FOR_REVOKED * sum(each.is_revoked for each in self._wanted) or None):
                    await self._named.wait()
            self._named.clear()
            failed = False
            for each in self._wanted:
                secrets = await self._list_secrets(each) if each.is_revoked else None
                farewell = replace(await self._expel(each), secrets=secrets)
                failed |= not farewell.is_done
                self._tell(each, farewell)
            if failed:
                await asyncio.sleep(EXPEL_AGAIN)
                self._named.set()

    async def _list_secrets(self, each: Expulsion) -> tuple[str, ...] | None:
        """Report the Secrets that a revoked node's pods use, before a drain ends these; None if the listing fails."""
        from kairos_core.kubernetes.secrets import secrets_of_node  # noqa: PLC0415 - few networks ever need it

        if self.kubeconfig is None:
            return None
        try:
            secrets = tuple(sorted(await secrets_of_node(self.kubeconfig.get_secret_value(), each.node_name)))
        except EngineError as error:
            logger.error("%s", error)
            return None
        if secrets:
            logger.warning("the revoked node %s could read the Secrets %s", each.node_name, ", ".join(secrets))
        # That there are none is news too, but only once: a later look must not take back that the node is gone.
        if secrets or each not in self._listed:
            self._listed.add(each)
            self._tell(each, Farewell(is_done=False, secrets=secrets))
        return secrets

    async def _expel(self, each: Expulsion) -> Farewell:
        logger.log(logging.DEBUG if each.is_revoked else logging.INFO, "taking %s out of the cluster", each.node_name)
        try:
            await self._engine.expel(each.node_name)
        except EngineError as error:
            reason = str(error)
        except Exception as error:  # a plugin's mistake must not end the node
            logger.exception("the engine failed")
            reason = f"the engine failed with {error!r}; see the master's log"
        else:
            return Farewell(is_done=True, stopped=each.stopped)
        logger.error("%s", reason)
        return Farewell(is_done=False, message=shortened(reason))
