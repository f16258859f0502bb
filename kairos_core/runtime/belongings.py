"""Lists a machine's VPN address, which a successor takes over, and its set-aside data."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from ipaddress import IPv4Address

from kairos_core.cluster.addresses.leases import Holding
from kairos_core.cluster.removal import succession
from kairos_core.errors import EngineError
from kairos_core.interfaces import Engine
from kairos_core.ledger.buckets import SET_ASIDE
from kairos_core.model import EngineState, PeerId
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.reconciler_driver import ReconcilerDriver

MAX_PATHS = 16
"""The most paths of set-aside data that a machine lists."""

MAX_PATH = 200
"""The most characters that are read of each path."""


async def publish_set_aside_data(driver: GossipDriver, reconciler: ReconcilerDriver, engine: Engine) -> None:
    """List this machine's old control plane data in the ledger, each time that Kubernetes has become ready."""
    was_ready = False
    async for _ in driver.changes():
        is_ready = reconciler.engine is not None and reconciler.engine.status.state is EngineState.READY
        if is_ready and not was_ready:
            with suppress(EngineError, OSError, ValueError):
                service = await engine.service()
                paths = await asyncio.to_thread(service.set_aside_data) if service else ()
                driver.publish(SET_ASIDE, str(driver.me), {"paths": list(paths[-MAX_PATHS:])} if paths else None)
        was_ready = is_ready


def set_aside_data_of(driver: GossipDriver, peer: PeerId) -> list[str]:
    """Return the paths of the old control plane data that a machine has listed."""
    entry = driver.get(SET_ASIDE, str(peer))
    paths = entry.content.get("paths") if entry and isinstance(entry.content, dict) else None
    return [str(path)[:MAX_PATH] for path in paths[:MAX_PATHS]] if isinstance(paths, list) else []


def inherited_address(reconciler: ReconcilerDriver) -> Holding | None:
    """Return the dead machine's VPN address while this machine is taking over, and runs no Kubernetes."""
    durable = reconciler.actions.local.durable
    if durable.runs is None and (mine := succession.pending(reconciler.look(), reconciler.actions.decision, durable)):
        with suppress(ValueError):
            return Holding(IPv4Address(mine.address), mine.peer)
    return None
