"""Enrolls a node in the network, tracks known members, and switches to new network secrets from signed orders."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Any

from kairos_core.cluster.removal.non_members import NonMembers
from kairos_core.health.rotation_checks import waiting_finding
from kairos_core.ledger.buckets import AWAY
from kairos_core.model import Address, Finding
from kairos_core.node.ready import Level
from kairos_core.node.replica import HOUSEKEEPING, INTRODUCTION, Replica
from kairos_core.trust.enrollment import EnrollmentProtocol
from kairos_core.trust.known_members import KnownMembers
from kairos_core.trust.proof import PROOF
from kairos_core.trust.secret_rotation import SecretRotation, decode_bundle

NOTIFIED = 8
"""Live peers that a node notifies after it switches secrets. The rest learn it from their next probe of this node."""

REQUEST_INTERVAL = 1.0
"""Seconds between the enrollment requests of a pending machine. A longer interval delays its join after approval."""


@dataclass(frozen=True, slots=True)
class TrustState:
    """The saved state of a node in a network with an operator key."""

    holder: SecretRotation  # with the saved orders in its book
    roll: Any = None  # the known members, from the last `Ready.roll`


class Enrollment:
    """Coordinates one node's enrollment protocol, its secret rotation and its list of known members."""

    def __init__(
        self, replica: Replica, charter: TrustState, name: str, random: Random, take: Callable[[Iterable[bytes]], None]
    ) -> None:
        """Set up enrollment with the network secret from the saved signed orders.

        The callback `take` receives the orders that are fetched from peers.
        """
        self.holder = holder = charter.holder
        self.door = EnrollmentProtocol(
            holder.keyring, random, replica.gossip.drops, lambda bundle: take(decode_bundle(bundle))
        )
        self.roll = KnownMembers(holder, replica.ledger, replica.me, charter.roll)
        self._replica = replica
        self._name = name
        self._random = random
        self._non_members = NonMembers(holder, replica.ledger, replica.screen)
        self._saved_members = self.roll.memory
        self._away: Mapping[str, Any] | None = None  # published after the known members are saved
        self._request_at = inf
        self._join_by = inf
        self._update_members_at = self._next_members_update()
        self._read_orders()

    @property
    def marks(self) -> Mapping[str, bytes]:
        """The enrollment fields to add to this node's entry in the ledger bucket `peers`."""
        return {PROOF: self.holder.proof(self._replica.me)}

    @property
    def waiting(self) -> Finding | None:
        """The reason why this machine is pending approval or locked out; None for a member."""
        return waiting_finding(self.holder, self._replica.me)

    def receive_datagram(self, data: bytes, source: Address) -> bool:
        """Inspect a datagram before the gossip layer does; return True if it is an enrollment message."""
        is_taken = self.door.receive(data, source, self._replica.now, self._replica.unix_now)
        self._send()
        return is_taken

    def follow_orders(self, introduce: Callable[[], None]) -> None:
        """Switch to a new network secret if the signed orders set one, and notify the peers.

        The callback `introduce` then republishes this node's `peers` entry.
        """
        if not self._read_orders():
            return
        replica = self._replica
        now = self._replica.now
        replica.output.hang_up_but = self.holder.lineage.recipients
        live = [member.address for member in replica.gossip.membership.alive() if member.address]
        for address in self._random.sample(live, min(NOTIFIED, len(live))):
            self.door.notify(address, now)
        self._send()
        introduce()
        for address in () if self.holder.is_waiting else self.door.doors(now):
            replica.hail(address)
            replica.dialler.reconcile(address)

    def next_timer(self) -> float:
        """Return when `handle_timer` is due."""
        return min(self._request_at, self._join_at(), self._update_members_at)

    def handle_timer(self) -> None:
        """Retry enrollment while approval is pending, join after approval, and update the list of known members."""
        now = self._replica.now
        if now >= self._request_at:
            self._request_enrollment(now)
        if now >= self._join_at():
            self._join_by = inf
            self._replica.is_admitted = self._replica.output.is_changed = True
        if now >= self._update_members_at:
            self._update_members()

    def roll_saved(self) -> None:
        """Publish the list of offline members. Call this after the known members (`Ready.roll`) were saved."""
        self._saved_members = self.roll.memory
        self._replica.publish_or_log(AWAY, str(self._replica.me), self._away)

    def _read_orders(self) -> bool:
        has_switched = self.holder.update()
        self.door.offer(self.holder.bundle())
        self._non_members.update()
        if has_switched and (waiting := self.waiting):
            self._replica.log(Level.WARNING, f"{waiting.message}; {waiting.remedy}")
            self._replica.is_admitted = False
            self._request_at = self._replica.now
            self._join_by = inf
        elif has_switched:
            self._replica.log(Level.INFO, f"the network's secret is now version {' and '.join(self.holder.eras)}")
        return has_switched

    def _request_enrollment(self, now: float) -> None:
        if self.holder.is_waiting:
            self.door.knock(self._replica.me, self._name, now)
            self._send()
            self._request_at = now + REQUEST_INTERVAL
        else:
            self._request_at = inf
            self._join_by = now + INTRODUCTION

    def _join_at(self) -> float:
        """Return the time at which a newly approved machine may take part in the cluster.

        The machine must first sync the ledger, so that it sees any existing cluster.
        """
        return -inf if self._join_by < inf and self._replica.is_introduced else self._join_by

    def _update_members(self) -> None:
        self._update_members_at = self._next_members_update()
        self._away = self.roll.update()
        if (memory := self.roll.memory) == self._saved_members:
            self.roll_saved()
        else:
            self._replica.output.roll = memory

    def _next_members_update(self) -> float:
        """Return a random time for the next member list update, so that nodes rarely list the same offline machine."""
        return self._replica.now + HOUSEKEEPING * self._random.uniform(0.2, 1.8)

    def _send(self) -> None:
        self._replica.output.datagrams += self.door.datagrams_to_send()
