"""The finding about members that a discovery lists, but that this machine has not reached. No I/O."""

from __future__ import annotations

from kairos_app.health.port_forwarding import AT_OTHER_SITE, PortForward
from kairos_core.model import Command, Finding, Remedy, Severity
from kairos_core.node.listed_members import ListedMembers

_RELAY = Remedy(
    "If neither site can forward ports, set up a relay, add its HOST:443 to p2p.relays on one node, and restart that "
    "agent. To set it up, run on a machine with a public address: ",
    Command("kairos install --relay"),
)


def examine_listed(listed: ListedMembers, now: float, forward: PortForward | None = None) -> Finding | None:
    """Name the listed members that have not answered. `now` is in monotonic seconds."""
    message = listed.describe()
    if not message:
        return None
    if listed.wait(now):
        message += "; the first contact through a NAT can take a minute"
    remedy = Remedy(
        "a machine that was switched off stays listed for up to two hours. If it is running, the routers allow no "
        f"direct path: {forward.advice if forward else AT_OTHER_SITE}. ",
        _RELAY,
    )
    return Finding("other sites", Severity.NOTE, message, remedy, code="members-unreachable")
