"""After any machine is revoked, makes a ready master delete the Kubernetes nodes that belong to no network member."""

from __future__ import annotations

import asyncio
import logging
import time

from kairos_core.cluster.view import Report
from kairos_core.errors import EngineError
from kairos_core.kubernetes.unknown_nodes import UnknownNodes
from kairos_core.ledger.entry import LEASE
from kairos_core.model import EngineState
from kairos_core.node.network_time import NetworkTime
from kairos_core.runtime.reconciler_driver import ReconcilerDriver
from kairos_core.trust.signed_orders import REVOKE, OrderBook, revoked_at

logger = logging.getLogger(__name__)

SWEEP_INTERVAL = 5.0
"""Seconds between listings of the nodes. An unknown node survives up to twice as long; each loads the API server."""

MAX_AGE = LEASE / 2
"""Nodes older than this many seconds are never deleted: they may belong to a member whose entries have expired."""


def sweep_start(book: OrderBook, known_for: float, unix_now: float, offset: float = 0.0) -> float:
    """Return the time of the first revocation. Only unknown nodes created since then are deleted.

    The result and `unix_now` use this machine's clock, like Kubernetes' timestamps; adding `offset` gives network time.
    Whatever time a revocation states, it is at least as old as the `known_for` seconds since this node saw it.
    """
    stated = min(map(revoked_at, book.of(REVOKE).values())) - offset
    return max(min(stated, unix_now - known_for), unix_now - MAX_AGE)


async def sweep_unknown_nodes(reconciler: ReconcilerDriver, book: OrderBook, clock: NetworkTime | None = None) -> None:
    """Periodically delete Kubernetes nodes that belong to no member. Start this after the first revocation."""
    unknown_nodes, started = UnknownNodes(), time.monotonic()
    while True:
        await asyncio.sleep(SWEEP_INTERVAL)
        engine, view = reconciler.actions.local.engine, reconciler.view
        if engine.state is not EngineState.READY or engine.kubeconfig is None:
            continue
        members = {n.node.lower(): view.reports.get(peer, Report()).address for peer, n in view.nodes.items() if n.node}
        since = sweep_start(book, time.monotonic() - started, time.time(), clock.offset if clock else 0.0)
        try:
            for name in await unknown_nodes.sweep(engine.kubeconfig.get_secret_value(), members, since):
                logger.warning(
                    "deleted the Kubernetes node %s, which is not a member of the Kairos network. Block port 6443 "
                    "for machines outside the network",
                    name,
                )
        except EngineError as error:
            logger.error("%s", error)
