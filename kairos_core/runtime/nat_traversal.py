"""Queries the discovery plugins for relayed addresses of peers and for the router's port mappings."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping

from kairos_core.interfaces import Discovery
from kairos_core.model import Address, PeerId, Reachability

logger = logging.getLogger(__name__)

GOSSIP = "gossip"
"""The name of the transport's own service."""


class NatTraversal:
    """Asks the discovery plugins about relays and port mappings, and returns the first answer."""

    def __init__(self, discoveries: Mapping[str, Discovery]) -> None:
        self._discoveries = discoveries
        self._failed = set[str]()

    def find(self, service: str, port: int, peer: PeerId) -> Address | None:
        """Return the relayed address of a peer's service (see `Discovery.detour`), or None."""
        answers = self._ask(lambda discovery: discovery.detour(service, port, peer))
        return next((address for address in answers if address.is_detour), None)

    def mapped(self, port: int) -> Address | None:
        """Return the external address from which a router forwards to a port (see `Discovery.mapped`)."""
        return next(self._ask(lambda discovery: discovery.mapped(port)), None)

    def relay_to(self, peer: PeerId) -> str | None:
        """Return the name of the relay that is used for a peer."""
        return next(self._ask(lambda discovery: discovery.relay_to(peer)), None)

    def reachability(self, port: int) -> Reachability | None:
        """Return how reachable the node's UDP socket on this port is from other networks."""
        found = next(self._ask(lambda discovery: discovery.reachability()), None)
        return Reachability.FORWARDED if found is not Reachability.BLOCKED and self.mapped(port) else found

    def _ask[T](self, question: Callable[[Discovery], T | None]) -> Iterator[T]:
        for name, discovery in self._discoveries.items():
            try:
                answer = question(discovery)
            except Exception:  # a plugin bug must not stop the gossip, which calls this
                if name not in self._failed:
                    logger.exception("the discovery %s failed to report its addresses", name)
                self._failed.add(name)
                continue
            if answer is not None:
                yield answer
