"""The policy of each bucket: who may write a key, and which of two entries stays. This is code, never configuration.

own    only the author whom the key names (its last part, `…/<peer id>`) writes it; the later entry stays
lww    every member writes; the later entry stays
claim  every member claims; the claim that was made first (`epoch`: unix seconds) stays, renewals included
mono   as own, and the value only grows: `[rank bytes, payload]`, the greater rank stays

Each policy is a total order on entries, so merging (taking the greater) is commutative, associative and
idempotent by construction. No clock, no liveness and no order of arrival takes part.

Entries that people and programs have set are *kept*: their lease ends as any other, and readers see them all the same
until somebody changes or deletes them (`archive`).
"""

from __future__ import annotations

from enum import StrEnum
from typing import Any

from kairos_core.drops import Drop
from kairos_core.errors import ProtocolError
from kairos_core.ledger.entry import Entry
from kairos_core.model import PeerId


class Policy(StrEnum):
    """The rules for writing and merging the entries of a bucket."""

    OWN = "own"
    LWW = "lww"
    CLAIM = "claim"
    MONO = "mono"


PEERS = "peers"  # who is a member, where it listens, what it wishes to be
REPORTS = "reports"  # how far each node has come
REACH = "reach"  # <peer id>: the machines to which this node has no tunnel, or only a relayed one
LEASES = "leases"  # <address>/<peer id>: who holds which VPN address
HOLDERS = "holders"  # <peer id>: holders of VPN addresses that this node remembers; see `cluster.addresses`
PREPARES = "prepares"  # the election: see kairos_core.cluster.paxos
REGISTERS = "registers"
PROPOSALS = "proposals"
GENERATIONS = "generations"  # <network id>/<peer id>: the generation of the cluster that this node takes part in
DECISIONS = "decisions"  # <network id>/<generation>/<peer id>: the cluster that this node holds to be decided
CLUSTERS = "clusters"  # <cluster id>/<peer id>: a master's API server is up
ASSIGNMENTS = "assignments"  # <cluster id>/<peer id>: the initialiser's list of HA masters
DEPARTURES = "departures"  # <cluster id>/<peer id>: this node leaves the cluster; under which name it is there
FAREWELLS = "farewells"  # <cluster id>/<who leaves>/<peer id>: whether this master has taken it out
SECRETS = "secrets"  # <cluster id>/<name>/<peer id>: sealed to the roles that need it
ROLES = "roles"  # <peer id>: the role an operator has set
VALUES = "values"  # whatever operators and programs keep
VPN_PEERS = "vpn-peers"  # <peer id>: the stock WireGuard peers that this node has admitted; the topic of a plugin
CARRIED = "carried"  # <name>/<peer id>: kept entries whose authors are away, as they were signed; see `cargo`
ORDERS = "orders"  # <hash>/<peer id>: an order of the operator that this node carries; see `orders`
AWAY = "away"  # <peer id>: members that this node remembers and the ledger has forgotten; see `cluster.roll`

_KEPT = frozenset((GENERATIONS, ROLES, VALUES, VPN_PEERS))

_POLICIES = {
    PREPARES: Policy.MONO,
    REGISTERS: Policy.MONO,
    PROPOSALS: Policy.MONO,
    GENERATIONS: Policy.MONO,
    ROLES: Policy.LWW,
    VALUES: Policy.LWW,
    "claims": Policy.CLAIM,
}


def policy_of(bucket: str) -> Policy:
    """Return a bucket's policy. Buckets that plugins bring (topics) are `own`: nobody writes for another."""
    return _POLICIES.get(bucket, Policy.OWN)


def is_writer(bucket: str, key: str, author: PeerId) -> bool:
    """Say whether the author may write this key."""
    if policy_of(bucket) in (Policy.LWW, Policy.CLAIM):
        return True
    return key.rpartition("/")[2] == str(author)


def check_value(entry: Entry) -> None:
    """Refuse a value that the policy of the bucket cannot compare. Raises ProtocolError (malformed)."""
    if entry.is_deleted or policy_of(entry.bucket) is not Policy.MONO:
        return
    content = entry.content
    if not (isinstance(content, list) and len(content) == 2 and isinstance(content[0], bytes)):
        raise ProtocolError(Drop.MALFORMED, f"value of {entry.bucket}")


def rank(entry: Entry) -> tuple[Any, ...]:
    """Return the key by which two entries of one place are compared; equal only for equal entries."""
    match policy_of(entry.bucket):
        case Policy.CLAIM:
            # A holder's renewal, or its release (a tombstone, which keeps the key until it expires), beats
            # only its own older form.
            return (-entry.epoch, entry.author.public_key, entry.hlc, entry.id)
        case Policy.MONO:
            return (b"" if entry.is_deleted else entry.content[0], entry.hlc, entry.id)
        case _:
            return (entry.hlc, entry.id)


def is_kept(entry: Entry) -> bool:
    """Say whether readers see an entry past its lease: a person or a program has set it, and may be gone since.

    So it is with the address that a member holds for a guest, since it belongs to the guest's admission; `epoch` marks
    its release.
    """
    if entry.bucket == LEASES and entry.is_deleted:
        return entry.epoch > 0
    if entry.bucket == LEASES:
        content = entry.content
        return isinstance(content, dict) and bool(content.get("guest"))
    return entry.bucket in _KEPT


def written_at(entry: Entry) -> int:
    """Return when the value of a `lww` entry was written (unix seconds): signing it again is not writing it.

    Entries of versions that kept no `epoch` here count as written when they were signed.
    """
    signed = int(entry.signed_at)
    return min(entry.epoch, signed) if entry.epoch else signed


def standing(entry: Entry) -> tuple[Any, ...]:
    """Return the key by which two kept entries of one place are compared: as `rank`, but by when they were written.

    Else a node that renews the signature of a value would bring it back where another part of the network deleted it.
    """
    ranked = rank(entry)
    return (written_at(entry), *ranked) if policy_of(entry.bucket) is Policy.LWW else ranked


def merge(one: Entry, other: Entry) -> Entry:
    """Return which of two entries of one key stays."""
    return one if rank(one) >= rank(other) else other
