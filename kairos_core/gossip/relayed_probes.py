"""Pings a peer through a relay if its own addresses do not answer, and keeps testing for a direct path.

While a relayed address is in use, each probe also pings one of the peer's own addresses, and so does each datagram
received from one. After a direct answer, the relay is no longer used.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from random import Random

from kairos_core.gossip.membership import MemberState
from kairos_core.model import Address, PeerId


class RelayedProber:
    """Probes other paths to a member: a relay if the member does not answer, or a direct path if a relay is in use."""

    def __init__(
        self,
        random: Random,
        ping: Callable[[MemberState, int, Address], None],
        find: Callable[[PeerId], Address | None],
        ours: Callable[[], Collection[Address]],
    ) -> None:
        """Create the prober. `find` returns a peer's relayed address, if any; `ours` returns this node's addresses."""
        self._random = random
        self._ping = ping
        self._find = find
        self._ours = ours

    def begin(self, member: MemberState) -> Address | None:
        """Start a probe and return the address to ping. If that address is relayed, also test a direct path."""
        if member.probe_address is None and (relayed := self._find(member.peer)) is not None:
            member.learn([relayed])
        self._search(member)
        return member.probe_address

    def ping(self, member: MemberState, nonce: int) -> None:
        """Also ping a member at its relayed address, if it has one, because its other addresses may be unreachable."""
        relayed = self._find(member.peer)
        if relayed is not None and relayed != member.probe_address:
            self._ping(member, nonce, relayed)

    def _search(self, member: MemberState) -> None:
        """Ping one direct address of a member that is now reached by relay. Each call tries a different address."""
        if member.probe_address is None or not member.probe_address.is_detour:
            return
        ours = self._ours()  # machines behind two routers may have the same address
        direct = next((each for each in member.candidates if not each.is_detour and each not in ours), None)
        if direct is not None:
            member.candidates.remove(direct)
            member.candidates.append(direct)
            self.test(member, direct)

    def test(self, member: MemberState, address: Address) -> None:
        """Ping a direct address of a member, to test whether the member still needs a relay."""
        if member.probe_address is not None and member.probe_address.is_detour and not address.is_detour:
            if member.search is None:  # kept until it is answered: a slow answer counts too
                member.search = self._random.getrandbits(32)
            self._ping(member, member.search, address)
