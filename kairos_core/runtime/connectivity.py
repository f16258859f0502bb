"""Publishes which of this node's tunnels are down or relayed, and reads the same from other nodes."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence

from kairos_core.cluster.view import View
from kairos_core.health.connectivity import Connectivity, members_of
from kairos_core.health.situation import Situation
from kairos_core.interfaces import Network
from kairos_core.ledger.buckets import REACH
from kairos_core.model import PeerId
from kairos_core.runtime.gossip_driver import GossipDriver

logger = logging.getLogger(__name__)

TUNNEL_CHECK_INTERVAL = 15.0
"""Seconds between checks of the tunnels. A problem is published when two checks in a row show it, so a lower value
would report handshakes that are merely slow."""


async def publish_reach(driver: GossipDriver, networks: Sequence[Network], look: Callable[[], View]) -> None:
    """Publish which of this node's VPN tunnels are down or relayed (ledger bucket `reach`), until cancelled."""
    before = Connectivity()
    while True:
        await asyncio.sleep(TUNNEL_CHECK_INTERVAL)
        try:
            members = (member for network in networks for member in members_of(network.state()))
            now = Connectivity.of_members(members).among(_live_nodes(look()))
            driver.publish(REACH, str(driver.me), (before & now).encode())
            before = now
        except Exception:  # a plugin bug or a full ledger, which the status shows, must not stop the node
            logger.debug("cannot publish the state of this node's VPN tunnels", exc_info=True)


def read_reaches(driver: GossipDriver, view: View) -> dict[PeerId, Connectivity]:
    """Return the down and relayed tunnels that live nodes have published about each other."""
    live = _live_nodes(view)
    entries = (driver.get(REACH, str(peer)) for peer in live)
    return {entry.author: Connectivity.decode(entry.content).among(live) for entry in entries if entry}


def _live_nodes(view: View) -> frozenset[PeerId]:
    return Situation(view).nodes & view.alive
