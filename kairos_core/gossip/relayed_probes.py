"""Pings by detours: through a relay where a peer's own addresses do not answer, and in search of a direct path.

A detour is an address of this machine that leads to a peer through a relay. While one is in use, each probe also pings
one of the peer's own addresses, and so does each datagram that comes from one. An answer from there ends the detour.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from random import Random

from kairos_core.gossip.membership import MemberState
from kairos_core.model import Address, PeerId


class RelayedProber:
    """Finds a member's other path: the detour of one that does not answer, the direct one of one with a detour."""

    def __init__(
        self,
        random: Random,
        ping: Callable[[MemberState, int, Address], None],
        find: Callable[[PeerId], Address | None],
        ours: Callable[[], Collection[Address]],
    ) -> None:
        """`find` returns the detour to a peer, if there is one; `ours` returns the addresses of this node."""
        self._random, self._ping, self._find, self._ours = random, ping, find, ours

    def begin(self, member: MemberState) -> Address | None:
        """Begin a probe: return where to ping a member. If that is a detour, look for a direct path too."""
        if member.address is None and (detour := self._find(member.peer)) is not None:
            member.learn([detour])
        self._search(member)
        return member.address

    def ping(self, member: MemberState, nonce: int) -> None:
        """Ping a member by its detour too, where there is one, since its other addresses may lead nowhere."""
        detour = self._find(member.peer)
        if detour is not None and detour != member.address:
            self._ping(member, nonce, detour)

    def _search(self, member: MemberState) -> None:
        """Ping a member that is reached by a detour at one of its own addresses, another one each time."""
        if member.address is None or not member.address.is_detour:
            return
        ours = self._ours()  # machines behind two routers may have the same address
        direct = next((each for each in member.candidates if not each.is_detour and each not in ours), None)
        if direct is not None:
            member.candidates.remove(direct)
            member.candidates.append(direct)
            self.test(member, direct)

    def test(self, member: MemberState, address: Address) -> None:
        """Ping a member that is reached by a detour at an address that may lead to it directly."""
        if member.address is not None and member.address.is_detour and not address.is_detour:
            if member.search is None:  # kept until it is answered: a slow answer counts too
                member.search = self._random.getrandbits(32)
            self._ping(member, member.search, address)
