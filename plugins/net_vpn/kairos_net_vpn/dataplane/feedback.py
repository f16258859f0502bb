"""Sends loss reports and retransmit requests to peers, and answers the retransmit requests of peers."""

from __future__ import annotations

from collections.abc import Callable

from kairos_net_vpn.dataplane.outbound import OutboundPipeline
from kairos_net_vpn.dataplane.tunnel import Tunnel
from kairos_net_vpn.peers.peer import Session
from kairos_net_vpn.records import control_frames
from kairos_net_vpn.records.drops import Refused
from kairos_net_vpn.records.opening import Opener
from kairos_net_vpn.records.timers import NEVER


class Feedback:
    """Sends packet loss reports and retransmit requests to peers.

    `outbound` sends these messages. The callback `write` writes a frame to the TUN device.
    """

    def __init__(self, tunnel: Tunnel, outbound: OutboundPipeline, write: Callable[[memoryview], None]) -> None:
        self._tunnel = tunnel
        self._outbound = outbound
        self._write = write
        self.wake = NEVER
        """When to call `handle_timer` next."""
        self._sessions_to_check: set[Session] = set()
        """Sessions with open retransmit requests."""

    def send(self, session: Session, opener: Opener, now: float) -> None:
        """Send a packet loss report and retransmit requests to a peer, if these messages are due.

        Callers on the fast path check the times before they call, which costs less.
        """
        if opener.losses.is_due(now):
            self.exchange_reports(session, now)
        if now >= opener.reassembler.due:
            self.send_requests(session, opener, now)

    def handle_timer(self, now: float) -> None:
        """Repeat retransmit requests, deliver packets that waited too long for reordering, and set the next timer."""
        sessions = self._sessions_to_check
        self._sessions_to_check = set()
        self.wake = NEVER
        for session in sessions:
            opener = session.opener
            self.send_requests(session, opener, now)
            for frame in opener.held.release(opener.first_awaited(now)):
                self._write(frame)
            self._schedule_check(session, opener, now)

    def _schedule_check(self, session: Session, opener: Opener, now: float) -> None:
        due = opener.check_requests_at(now)
        if due is not None and (opener.held or session is session.peer.current):
            self._sessions_to_check.add(session)
            self.wake = min(self.wake, due)

    def send_requests(self, session: Session, opener: Opener, now: float) -> None:
        """Send a session's retransmit requests that are due. Do nothing unless it is the peer's current session."""
        if session is not session.peer.current or session.peer.endpoint is None:
            return
        requests = opener.choose_requests(now)
        if requests:
            self._outbound.send_requests(session, requests)
            self._schedule_check(session, opener, now)

    def retransmit(self, session: Session, plain: bytes, now: float) -> None:
        """Send again the datagrams that the peer requests in a RETRANSMIT control frame."""
        if session.peer.endpoint is None:
            return
        try:
            self._outbound.retransmit(session, control_frames.decode_retransmit(plain), now)
        except Refused as refused:
            self._tunnel.drops[refused.drop] += 1

    def exchange_reports(self, session: Session, now: float) -> None:
        """Process the peer's last packet loss report, and send this node's report if it is due."""
        peer = session.peer
        opener = session.opener
        if opener.report is not None:
            self._tunnel.receive_report(peer, *opener.report, now)
            opener.report = None
        report = opener.take_report(now) if opener.losses.is_due(now) else None
        if report is not None and peer.current is not None and peer.endpoint is not None:
            self._outbound.send_report(peer.current, report)
