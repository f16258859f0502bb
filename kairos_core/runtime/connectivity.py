"""Publishes the exceptions among this node's tunnels, and reads those of other nodes."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence

from kairos_core.cluster.view import View
from kairos_core.health.connectivity import Connectivity, members_of
from kairos_core.health.summary import Situation
from kairos_core.interfaces import Network
from kairos_core.ledger.buckets import REACH
from kairos_core.model import PeerId
from kairos_core.runtime.gossip_driver import GossipDriver

logger = logging.getLogger(__name__)

LOOK_AT_TUNNELS = 15.0
"""Seconds between two looks at the tunnels; an exception is published when both show it. Lowering it reports handshakes
that are merely slow."""


async def publish_reach(driver: GossipDriver, networks: Sequence[Network], look: Callable[[], View]) -> None:
    """Keep this node's entry in the bucket `reach` up to date, until cancelled."""
    before = Connectivity()
    while True:
        await asyncio.sleep(LOOK_AT_TUNNELS)
        try:
            members = (member for network in networks for member in members_of(network.state()))
            now = Connectivity.of_members(members).among(_living(look()))
            driver.publish(REACH, str(driver.me), (before & now).encode())
            before = now
        except Exception:  # a plugin's mistake or a full ledger, which the status shows, must not end the node
            logger.debug("the tunnels cannot be reported", exc_info=True)


def read_reaches(driver: GossipDriver, view: View) -> dict[PeerId, Connectivity]:
    """Return the exceptions that living machines have published about each other."""
    living = _living(view)
    entries = (driver.get(REACH, str(peer)) for peer in living)
    return {entry.author: Connectivity.decode(entry.content).among(living) for entry in entries if entry}


def _living(view: View) -> frozenset[PeerId]:
    return Situation(view).nodes & view.alive
