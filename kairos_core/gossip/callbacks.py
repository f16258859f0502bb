"""The callbacks through which the failure detector sends datagrams, reports changes and queries its node."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass

from kairos_core.gossip.membership import MemberState
from kairos_core.gossip.wire import Datagram
from kairos_core.model import Address, PeerId

Send = Callable[[Datagram, Address], None]


@dataclass(frozen=True, slots=True)
class ProbeCallbacks:
    """The functions that a `FailureDetector` calls. They must not call the detector's own methods."""

    send: Send
    lived: Callable[[MemberState], None]
    """Reports a member that has become alive."""
    died: Callable[[MemberState], None]
    """Reports a member that is declared dead."""
    call: Callable[[MemberState], None]
    """Requests a stream to a member that does not answer pings."""
    digest: Callable[[], bytes]
    """Returns the digest of the ledger, which each ACK carries."""
    find_detour: Callable[[PeerId], Address | None]
    """Returns the relayed address of a peer, if there is one."""
    addresses: Callable[[], Collection[Address]]
    """Returns the addresses of this node."""
