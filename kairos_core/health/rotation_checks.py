"""The findings of `kairos status` and `kairos doctor` on secret rotation and enrollment. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from kairos_core.model import Command, Finding, FindingKind, PeerId, Remedy, Severity
from kairos_core.trust.enrollment import MAX_BUNDLE, PendingMachine
from kairos_core.trust.secret_rotation import SecretRotation
from kairos_core.trust.secret_versions import is_adoption_unfinished, orders_to_adopt
from kairos_core.trust.signed_orders import ADOPTING_TOKEN

# The names of the checks in findings.
DOOR = "door"
SECRET = "network secret"  # noqa: S105

MAX_NAMED = 3

WARN_AT = 0.8
"""The fraction of MAX_BUNDLE at which the warning starts. The approvals of 1,999 machines stay below it."""

# The finding also appears while the command runs, which usually takes less than this delay.
_KEY_REPLACEMENT_UNFINISHED = FindingKind("key-replacement-unfinished", delay=900.0)


def waiting_finding(holder: SecretRotation, me: PeerId) -> Finding | None:
    """Return a finding that explains why this machine may not join the network, or None if it is a member."""
    if not holder.is_waiting:
        return None
    if me in holder.book.revoked:
        remedy = Remedy(
            "to use it again, stop the agent, and erase its identity and its Kubernetes data: ",
            Command("kairos uninstall --purge"),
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
    if is_adoption_unfinished(holder.book):
        yield Finding(
            SECRET,
            Severity.WRONG,
            "the replacement of the operator key is not finished, so the former key may still give access",
            Remedy("if its command has ended, run it again: ", Command("kairos operator adopt USER@HOST...")),
            kind=_KEY_REPLACEMENT_UNFINISHED,
        )
    elif holder.book.inherited_from_token() or holder.book.signed_values(ADOPTING_TOKEN):
        message = "the new operator key has not taken over all that the token has signed or sealed"
        remedy = Remedy("when all machines have the key, run on the laptop: ", Command("kairos operator adopt"))
        yield Finding(SECRET, Severity.NOTE, message, remedy, code="orders-not-adopted")
    elif holder.is_inherited or orders_to_adopt(holder.book):
        message = "the operator key was replaced, and new machines cannot verify the orders of the former key"
        yield Finding(
            SECRET,
            Severity.NOTE,
            message,
            Remedy("with the new operator key, run ", Command("kairos operator adopt"), ", and name this machine"),
            code="orders-not-adopted",
        )
    yield from _examine_bundle(len(holder.bundle()))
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


def _examine_bundle(size: int) -> Iterator[Finding]:
    """Warn if the signed orders that a joining machine must fetch are too large for it, or nearly so."""
    if size <= WARN_AT * MAX_BUNDLE:
        return
    use = f"the approvals and revocations take {size // 1024} of {MAX_BUNDLE // 1024} KiB"
    remedy = Remedy("replace the approvals with a shorter list: ", Command("kairos rotate"))
    if size > MAX_BUNDLE:
        severity = Severity.WRONG
        message = f"{use}, so machines without the current network secret cannot join"
    else:
        severity = Severity.NOTE
        message = f"{use}; beyond that, machines without the current network secret cannot join"
    yield Finding(DOOR, severity, message, remedy, code="too-many-approvals")
