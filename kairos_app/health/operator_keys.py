"""Names the members that disagree with this one about the operator key. No I/O.

Members report their own key, so no advice here tells the user to trust the key of another member.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum

from kairos_app.health.summary import as_warning
from kairos_core.cluster.machine_names import safe_name
from kairos_core.cluster.view import View
from kairos_core.model import Cause, Command, Finding, FindingKind, PeerId, Remedy, Severity

ADDING_A_KEY = '"Add a key to a network that has none" in the manual'
"""The procedure to which messages refer."""

UNCONFIRMED = FindingKind("cluster-not-confirmed", cause=Cause.NONE)

_CHECK = "operator key"
_MISSING = FindingKind("operator-key-missing", cause=Cause.NONE)
_DIFFERS = FindingKind("operator-key-differs", cause=Cause.NONE)


class Difference(StrEnum):
    """How another member's operator key differs from that of this one."""

    NO_KEY = "no_key"  # this member has a key, and the other has none
    OTHER_KEY = "other_key"  # the other has a key that this member does not have


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyComparison:
    """This member's operator key, if any, and the members of its cluster that disagree."""

    view: View
    key: PeerId | None
    differences: Mapping[PeerId, Difference]

    def shared_by(self, masters: Collection[PeerId]) -> Difference | None:
        """Return how the live masters differ, or None if one of them agrees or none is alive."""
        found = {self.differences.get(peer) for peer in masters if peer in self.view.alive}
        if not found or None in found:
            return None
        return Difference.NO_KEY if Difference.NO_KEY in found else Difference.OTHER_KEY

    def has_machine_with_other_key(self) -> bool:
        """Return True if a machine has a key that this member does not have."""
        return any(self.differences[peer] is Difference.OTHER_KEY for peer in self._machines())

    def examine(self) -> Iterator[Finding]:
        """Yield the findings about machines, and then those about bridges. A bridge does no harm to the cluster."""
        yield from self._examine_machines()
        bridges = [peer for peer in self.differences if self._is_bridge(peer) and peer in self.view.alive]
        if self.key is not None:
            yield from self._compare_with_own_key(bridges, Severity.NOTE)
        elif bridges and not self._machines():
            message = f"{self._have(bridges)} an operator key, but the machines have none"
            yield Finding(_CHECK, Severity.NOTE, message, f"follow {ADDING_A_KEY}", kind=_MISSING, subject="bridges")

    def describe_machines(self) -> str:
        """Return the findings about machines as the text of a warning or an error, or "" if they all agree."""
        return ". ".join(map(as_warning, self._examine_machines()))

    def _examine_machines(self) -> Iterator[Finding]:
        """Yield the findings about the machines that disagree, whether they are online or not."""
        machines = self._machines()
        if self.key is not None:
            yield from self._compare_with_own_key(machines, Severity.WRONG)
        elif machines:
            yield self._own_key_is_missing(machines)

    def _compare_with_own_key(self, peers: Sequence[PeerId], severity: Severity) -> Iterator[Finding]:
        subject = "bridges" if severity is Severity.NOTE else ""
        if keyless := [peer for peer in peers if self.differences[peer] is Difference.NO_KEY]:
            message = f"{self._have(keyless)} no operator key, so signed orders have no effect there"
            remedy = f"set p2p.operator to {self.key} there, and restart Kairos. See {ADDING_A_KEY}"
            yield Finding(_CHECK, severity, message, remedy, kind=_MISSING, subject=subject)
        if others := [peer for peer in peers if self.differences[peer] is Difference.OTHER_KEY]:
            message = f"{self._have(others)} another operator key than {self._me()}"
            remedy = Remedy(
                "set p2p.operator to the same key everywhere, and restart Kairos where you change it. To see yours: ",
                Command("kairos operator show"),
                ". If you are replacing the key, continue with: ",
                Command("kairos operator adopt USER@HOST..."),
            )
            yield Finding(_CHECK, severity, message, remedy, kind=_DIFFERS, subject=subject)

    def _own_key_is_missing(self, with_key: Sequence[PeerId]) -> Finding:
        view = self.view
        message = f"{self._me()} has no operator key, but {self._have(with_key)} one"
        if keyless := [peer for peer in view.nodes.keys() - {view.me, *with_key} if not self._is_bridge(peer)]:
            message += f"; {self._have(keyless)} none either"
        if self._is_bridge(view.me):
            remedy = f"start it with a file that has the token and p2p.operator. See {ADDING_A_KEY}"
            return Finding(_CHECK, Severity.NOTE, message, remedy, kind=_MISSING)
        remedy = f"set p2p.operator in the file of each machine, and restart its agent. See {ADDING_A_KEY}"
        return Finding(_CHECK, Severity.WRONG, message, remedy, kind=_MISSING)

    def _machines(self) -> list[PeerId]:
        return [peer for peer in self.differences if not self._is_bridge(peer)]

    def _is_bridge(self, peer: PeerId) -> bool:
        return peer in self.view.nodes and self.view.nodes[peer].kind == "operator"

    def _me(self) -> str:
        return "this bridge" if self._is_bridge(self.view.me) else "this machine"

    def _have(self, peers: Sequence[PeerId]) -> str:
        """Return the start of a sentence, such as "node-1, node-2 have"."""
        names = sorted(map(self._name, peers))
        return f"{', '.join(names)} {'has' if len(names) == 1 else 'have'}"

    def _name(self, peer: PeerId) -> str:
        name = safe_name(self.view.nodes[peer].name, peer)
        return f"the bridge {name}" if self._is_bridge(peer) else name
