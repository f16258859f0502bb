"""Lists the VPN guests of a machine, and passes them on to the machine that replaces it."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from pathlib import Path
from typing import Any

from kairos_core.agent.agent import Node
from kairos_core.cluster.addresses.leases import Claim
from kairos_core.cluster.removal import succession
from kairos_core.errors import StoreError
from kairos_core.host.files import write_whole
from kairos_core.ledger.buckets import LEASES, VPN_PEERS
from kairos_core.model import PeerId
from kairos_core.net.guest_access import read_guests, write_guests
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.overlay import guests

logger = logging.getLogger(__name__)


def guests_of(driver: GossipDriver, peer: PeerId) -> dict[str, guests.Guest]:
    """Return the guests that a machine has added and nobody has removed, even if that machine is hidden."""
    entry = driver.get(VPN_PEERS, str(peer))
    gone = guests.dismissed({e.author: e.content for e in driver.entries(VPN_PEERS) if isinstance(e.content, dict)})
    with suppress(ValueError):
        listed = guests.parse_guests(entry.content) if entry and isinstance(entry.content, dict) else {}
        return {name: guest for name, guest in listed.items() if peer.public_key + guest.key not in gone}
    return {}


async def await_inheritance(node: Node) -> None:
    """Wait until this node has replaced a dead machine, then take over that machine's guests."""
    async for _ in node.driver.changes():
        view = node.reconciler.view
        actions = node.reconciler.actions
        mine = succession.inherited(view, actions.decision).get(view.me)
        if mine and not succession.pending(view, actions.decision, actions.local.durable):
            await inherit_guests(node.driver, mine.peer, node.job_host.state_directory)
            return


def _has_inherited(record: Path, dead: PeerId) -> bool:
    """Return True if the record names this machine, as far as a power cut has left its content."""
    return record.exists() and str(dead).encode().startswith(record.read_bytes().rstrip(b"\0"))


async def inherit_guests(driver: GossipDriver, dead: PeerId, state: Path) -> None:
    """Add a replaced machine's guests on this node, only once: a guest that is removed later must stay removed."""
    done = state / "inherited-guests"
    try:
        if await asyncio.to_thread(_has_inherited, done, dead):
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
        await finish_in_thread(write_whole, done, str(dead).encode())
    except (OSError, ValueError, StoreError) as error:
        logger.error("cannot take over the guests of the replaced machine: %s. Restart the agent to try again", error)
