"""Matches the answers to the pings of `kairos ping` and of `relay_search` with their requests. No I/O.

These pings are the failure detector's PING and PROBE messages, so every version answers them. An answer alone does
not change whether a member counts as alive.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from kairos_core.gossip.membership import MemberState
from kairos_core.gossip.wire import Ack, Datagram, Reached
from kairos_core.model import Address, PeerId


@dataclass(frozen=True, slots=True, kw_only=True)
class EchoReply:
    """The answer to one ping. `helper` is the member that passed the ping on, if any; `source` is then its address."""

    seconds: float
    source: Address
    helper: PeerId | None


@dataclass(frozen=True, slots=True, kw_only=True)
class EchoRequest:
    """A ping to `target` that awaits its answer. `helper` is the member that is asked to pass the ping on, if any."""

    target: MemberState
    helper: MemberState | None
    sent_at: float
    on_reply: Callable[[EchoReply], None]

    def reply(self, sender: MemberState, message: Datagram, source: Address, now: float) -> EchoReply | None:
        """Return the reply, or None if a message with this request's nonce has the wrong sender or type."""
        if self.helper is None:
            is_answer = isinstance(message, Ack) and sender is self.target
        else:
            is_answer = isinstance(message, Reached) and sender is self.helper and message.tag == self.target.tag
        helper = self.helper.peer if self.helper else None
        return EchoReply(seconds=now - self.sent_at, source=source, helper=helper) if is_answer else None
