"""The callbacks by which the failure detector (`probing`) sends, reports, and asks about its node."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass

from kairos_core.gossip.membership import MemberState
from kairos_core.gossip.wire import Datagram
from kairos_core.model import Address, PeerId

Send = Callable[[Datagram, Address], None]


@dataclass(frozen=True, slots=True)
class ProbeCallbacks:
    """The functions that a `Prober` calls. None of them may call the prober in turn."""

    send: Send
    lived: Callable[[MemberState], None]
    """Reports a member that is alive now, and was not before."""
    died: Callable[[MemberState], None]
    """Reports a member that is declared dead."""
    call: Callable[[MemberState], None]
    """Asks for a stream to a member that answers no ping."""
    digest: Callable[[], bytes]
    """Returns the digest of the ledger, which each ACK carries."""
    find_detour: Callable[[PeerId], Address | None]
    """Returns the detour to a peer, if there is one."""
    addresses: Callable[[], Collection[Address]]
    """Returns the addresses of this node."""
