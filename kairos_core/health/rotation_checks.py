"""The findings of `kairos status` and `kairos doctor` on secret rotation and enrollment. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from kairos_core.model import Command, Finding, PeerId, Remedy, Severity
from kairos_core.trust.enrollment import PendingMachine
from kairos_core.trust.secret_rotation import SecretRotation
from kairos_core.trust.secret_versions import orders_to_adopt

# The names of the checks in findings.
DOOR = "door"
SECRET = "network secret"  # noqa: S105

MAX_NAMED = 3


def waiting_finding(holder: SecretRotation, me: PeerId) -> Finding | None:
    """Return a finding that explains why this machine may not join the network, or None if it is a member."""
    if not holder.is_waiting:
        return None
    if me in holder.book.revoked:
        remedy = Remedy(
            "to use it again, stop the agent and remove its identity: ", Command("kairos uninstall --purge")
        )
        return Finding(DOOR, Severity.WRONG, "the administrator has revoked this machine", remedy, code="revoked")
    why = "its network requires approval" if holder.needs_approval else "the network's secret was rotated without it"
    remedy = Remedy("on the machine with the operator key: ", Command(f"kairos admit {me}"))
    return Finding(DOOR, Severity.WRONG, f"this machine is pending approval: {why}", remedy, code="pending-approval")


def examine_eras(holder: SecretRotation, visitors: Sequence[PendingMachine]) -> Iterator[Finding]:
    """Yield findings about the network secret, and about machines that wait for the administrator's approval."""
    revoked = holder.book.revoked
    lineage = holder.lineage
    if revoked & lineage.recipients or (revoked and not holder.eras):
        message = "a revoked machine still has the network's secret, and can come back under a new identity"
        yield Finding(SECRET, Severity.WRONG, message, Command("kairos rotate"), code="secret-not-rotated")
    elif len(lineage.heads) > 1:
        message = (
            f"{len(lineage.heads)} rotations happened while the network was partitioned: excluded machines could "
            "join by combining their secrets"
        )
        yield Finding(SECRET, Severity.NOTE, message, Command("kairos rotate"), code="rotations-conflict")
    if holder.is_inherited or orders_to_adopt(holder.book):
        message = "the operator key was replaced, and new machines cannot verify the orders of the former key"
        yield Finding(
            SECRET,
            Severity.NOTE,
            message,
            Remedy("with the new operator key, run against this agent: ", Command("kairos operator adopt")),
            code="orders-not-adopted",
        )
    if visitors:
        names = ", ".join(f"{each.name} ({each.peer.short})" for each in visitors[:MAX_NAMED])
        more = f" and {len(visitors) - MAX_NAMED} more" if len(visitors) > MAX_NAMED else ""
        yield Finding(
            DOOR,
            Severity.NOTE,
            f"machines pending approval: {names}{more}",
            Remedy(Command("kairos admit NODE"), ", if the machine is yours"),
            code="machines-pending-approval",
        )
