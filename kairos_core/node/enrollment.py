"""Runs a node's door and its roll, and switches the node to the secret that the operator's orders name."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Any

from kairos_core.cluster.non_members import NonMembers
from kairos_core.health.rotation_checks import waiting_finding
from kairos_core.ledger.buckets import AWAY
from kairos_core.model import Address, Finding
from kairos_core.node.ready import Level
from kairos_core.node.replica import HOUSEKEEPING, INTRODUCTION, Replica
from kairos_core.trust.enrollment import EnrollmentProtocol
from kairos_core.trust.known_members import KnownMembers
from kairos_core.trust.secret_rotation import PROOF, SecretRotation, decode_bundle

NOTIFIED = 8
"""Living peers that a node tells of its switch. The rest hear of it in answer to their next probe, within a second."""

KNOCK_INTERVAL = 1.0
"""Seconds between the knocks of a waiting machine. Raising it lets an admitted one in later."""


@dataclass(frozen=True, slots=True)
class TrustState:
    """The saved state of a node in a network that names an operator's key."""

    holder: SecretRotation  # with the saved orders in its book
    roll: Any = None  # the last `Ready.roll`


class Enrollment:
    """Connects the door, the key holder and the roll of one node."""

    def __init__(
        self, replica: Replica, charter: TrustState, name: str, random: Random, take: Callable[[Iterable[bytes]], None]
    ) -> None:
        """Switch the keyring to the secret in the saved orders. `take` gets the orders that other doors hand out."""
        self.holder = holder = charter.holder
        self.door = EnrollmentProtocol(
            holder.keyring, random, replica.gossip.drops, lambda bundle: take(decode_bundle(bundle))
        )
        self.roll = KnownMembers(holder, replica.ledger, replica.me, charter.roll)
        self._replica, self._name, self._random = replica, name, random
        self._outsiders = NonMembers(holder, replica.ledger, replica.screen)
        self._saved_roll = self.roll.memory
        self._away: Mapping[str, Any] | None = None  # published once the roll is saved
        self._knock_at, self._enter_by, self._roll_at = inf, inf, self._next_roll()
        self._read_orders()

    @property
    def marks(self) -> Mapping[str, bytes]:
        """The fields to add to this node's `peers` entry."""
        return {PROOF: self.holder.proof(self._replica.me)}

    @property
    def waiting(self) -> Finding | None:
        """The reason why this machine is kept out; None for a member."""
        return waiting_finding(self.holder, self._replica.me)

    def receive_datagram(self, data: bytes, source: Address) -> bool:
        """Look at a datagram before the gossip does, and say whether it was for the door."""
        is_taken = self.door.receive(data, source, self._replica.now, self._replica.unix_now)
        self._send()
        return is_taken

    def follow_orders(self, introduce: Callable[[], None]) -> None:
        """Switch to a new secret, if the orders name one, and tell peers. `introduce` publishes our `peers` entry."""
        if not self._read_orders():
            return
        replica, now = self._replica, self._replica.now
        replica.output.hang_up_but = self.holder.lineage.recipients
        living = [member.address for member in replica.gossip.membership.alive() if member.address]
        for address in self._random.sample(living, min(NOTIFIED, len(living))):
            self.door.notify(address, now)
        self._send()
        introduce()
        for address in () if self.holder.is_waiting else self.door.doors(now):
            replica.hail(address)
            replica.dialler.reconcile(address)

    def next_timer(self) -> float:
        """Return when `handle_timer` is due."""
        return min(self._knock_at, self._enter_at(), self._roll_at)

    def handle_timer(self) -> None:
        """Knock while the machine waits at the door, enter once it is admitted, and keep the roll."""
        now = self._replica.now
        if now >= self._knock_at:
            self._knock(now)
        if now >= self._enter_at():
            self._enter_by = inf
            self._replica.is_admitted = self._replica.output.is_changed = True
        if now >= self._roll_at:
            self._keep_roll()

    def roll_saved(self) -> None:
        """Publish the absent machines, since `Ready.roll` is on disk."""
        self._saved_roll = self.roll.memory
        self._replica.publish_or_log(AWAY, str(self._replica.me), self._away)

    def _read_orders(self) -> bool:
        has_switched = self.holder.update()
        self.door.offer(self.holder.bundle())
        self._outsiders.update()
        if has_switched and (waiting := self.waiting):
            self._replica.log(Level.WARNING, f"{waiting.message}; {waiting.remedy}")
            self._replica.is_admitted = False
            self._knock_at, self._enter_by = self._replica.now, inf
        elif has_switched:
            self._replica.log(Level.INFO, f"the network's secret is that of era {' and '.join(self.holder.eras)}")
        return has_switched

    def _knock(self, now: float) -> None:
        if self.holder.is_waiting:
            self.door.knock(self._replica.me, self._name, now)
            self._send()
            self._knock_at = now + KNOCK_INTERVAL
        else:
            self._knock_at, self._enter_by = inf, now + INTRODUCTION

    def _enter_at(self) -> float:
        """Return when an admitted machine may act: it must first see the cluster that there is."""
        return -inf if self._enter_by < inf and self._replica.is_introduced else self._enter_by

    def _keep_roll(self) -> None:
        self._roll_at, self._away = self._next_roll(), self.roll.update()
        if (memory := self.roll.memory) == self._saved_roll:
            self.roll_saved()
        else:
            self._replica.output.roll = memory

    def _next_roll(self) -> float:
        """Draw another moment on each node, so that the first to list an absent machine is mostly the only one."""
        return self._replica.now + HOUSEKEEPING * self._random.uniform(0.2, 1.8)

    def _send(self) -> None:
        self._replica.output.datagrams += self.door.datagrams_to_send()
