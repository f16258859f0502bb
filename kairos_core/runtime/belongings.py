"""Lists a machine's VPN address and its guests, which a successor takes over, and its set-aside data."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

from kairos_core.cluster import succession
from kairos_core.cluster.leases import Claim, Holding
from kairos_core.errors import EngineError, StoreError
from kairos_core.guest_access import read_guests, write_guests
from kairos_core.host.files import write_whole
from kairos_core.interfaces import Engine
from kairos_core.ledger.buckets import LEASES, SET_ASIDE, VPN_PEERS
from kairos_core.model import EngineState, PeerId
from kairos_core.overlay import guests
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.reconciler_driver import ReconcilerDriver

logger = logging.getLogger(__name__)

MAX_PATHS, MAX_PATH = 16, 200
"""The most paths of set-aside data that a machine lists, and the characters of each."""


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


def guests_of(driver: GossipDriver, peer: PeerId) -> dict[str, guests.Guest]:
    """Return the guests that a machine has added and nobody has removed, even if that machine is hidden."""
    entry = driver.get(VPN_PEERS, str(peer))
    gone = guests.dismissed({e.author: e.content for e in driver.entries(VPN_PEERS) if isinstance(e.content, dict)})
    with suppress(ValueError):
        listed = guests.parse_guests(entry.content) if entry and isinstance(entry.content, dict) else {}
        return {name: guest for name, guest in listed.items() if peer.public_key + guest.key not in gone}
    return {}


async def inherit_guests(driver: GossipDriver, dead: PeerId, state: Path) -> None:
    """Add a replaced machine's guests on this node, only once: a guest that is removed later must stay removed."""
    done = state / "inherited-guests"
    try:
        if await asyncio.to_thread(lambda: done.exists() and done.read_text() == str(dead)):
            return
        own = driver.get(VPN_PEERS, str(driver.me))
        entry: dict[str, Any] = dict(own.content) if own else {}
        listed = read_guests(entry)
        for name, guest in guests_of(driver, dead).items():
            if name in listed or len(listed) >= guests.MAX_GUESTS:
                logger.warning("the guest %s is not taken over: this node has its name, or has no room", name)
                continue
            claim = Claim(guest.address, driver.me, 0, 0, name)
            driver.publish(LEASES, claim.holding.key, claim.value)
            listed = {**listed, name: guest.document}
        if listed:
            driver.publish(VPN_PEERS, str(driver.me), entry | write_guests(listed))
        await driver.saved()
        await asyncio.to_thread(write_whole, done, str(dead).encode())
    except (OSError, ValueError, StoreError) as error:
        logger.error("cannot take over the guests of the replaced machine: %s. Restart the agent to try again", error)
