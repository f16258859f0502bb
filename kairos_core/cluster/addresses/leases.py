"""Leases VPN addresses: each node requests addresses in the ledger, and all nodes compute the same winner.

The key of a claim is `<address>/<peer id>`. If several peers claim one address, the best `Standing` wins, which is
based on the election and on what other nodes have seen. A claim's own weight (epoch, renewals, hash) only breaks ties.

Each node lists the holders that it remembers in the bucket `holders`. For a disputed address, that makes it a witness
for the holder; for an unclaimed address, it reserves the address for an offline machine.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network
from typing import Any, NamedTuple

from kairos_core.ledger.buckets import HOLDERS, LEASES
from kairos_core.ledger.entry import Entry, pack
from kairos_core.model import PeerId

MAX_EPOCH = (1 << 32) - 1
"""The greatest epoch that an entry can have."""

MAX_LISTED = 400
"""Holdings in one node's list, which has room for 16 kB. Other nodes list the rest."""

_HOLDING_BYTES = 4 + 32


class Holding(NamedTuple):
    """A VPN address together with a peer that holds, held or claims that address."""

    address: IPv4Address
    peer: PeerId

    @property
    def key(self) -> str:
        """The ledger key under which this peer claims this VPN address."""
        return f"{self.address}/{self.peer}"


class Standing(NamedTuple):
    """The priority of a node's claim to a VPN address that several nodes want. Compared field by field."""

    is_master: bool = False
    is_node: bool = True
    master_witnesses: int = 0
    witnesses: int = 0

    @property
    def precedence(self) -> tuple[bool, bool]:
        """The first criteria for resolving a VPN address conflict: whether the peer is a master, and is a node.

        They do not depend on confirmations from other nodes.
        """
        return self.is_master, self.is_node


@dataclass(frozen=True, slots=True)
class Claim:
    """One node's claim to a VPN address."""

    address: IPv4Address
    peer: PeerId
    epoch: int
    renewals: int
    guest: str = ""
    """The name of the guest (a device that is not a node) that uses the address; empty if the peer uses it itself."""

    @property
    def holding(self) -> Holding:
        return Holding(self.address, self.peer)

    @property
    def value(self) -> Mapping[str, Any]:
        """The value that is stored in the ledger for this address claim."""
        return {"renewals": self.renewals, **({"guest": self.guest} if self.guest else {})}

    @property
    def weight(self) -> tuple[int, int, bytes]:
        tie = hashlib.sha256(self.address.packed + self.peer.public_key).digest()
        return (self.epoch, self.renewals, tie)


def read_claims(entries: Iterable[Entry]) -> list[Claim]:
    """Return the address claims in the given ledger entries, skipping malformed ones."""
    claims = []
    for entry in entries:
        if entry.bucket != LEASES:
            continue
        try:
            address = IPv4Address(entry.key.partition("/")[0])
            guest = str(entry.content.get("guest", ""))
            claims.append(Claim(address, entry.author, entry.epoch, int(entry.content["renewals"]), guest))
        except ValueError, TypeError, KeyError, OverflowError, AttributeError:
            continue
    return claims


def encode_holdings(holdings: Iterable[Holding]) -> bytes:
    """Encode each (address, peer) pair as 4 bytes of address and 32 bytes of public key."""
    return b"".join(each.address.packed + each.peer.public_key for each in holdings)


@lru_cache(maxsize=16)
def decode_holdings(raw: bytes) -> tuple[Holding, ...]:
    """Decode (address, peer) pairs from bytes, ignoring an incomplete pair at the end."""
    rows = (raw[end - _HOLDING_BYTES : end] for end in range(_HOLDING_BYTES, len(raw) + 1, _HOLDING_BYTES))
    return tuple(dict.fromkeys(Holding(IPv4Address(row[:4]), PeerId(row[4:])) for row in rows))


def read_lists(entries: Iterable[Entry]) -> dict[PeerId, tuple[Holding, ...]]:
    """Return the address holders that each node has published in the ledger, skipping malformed entries."""
    return {
        entry.author: decode_holdings(raw)
        for entry in entries
        if entry.bucket == HOLDERS and entry.key == str(entry.author) and isinstance(entry.content, dict)
        if isinstance(raw := entry.content.get("holders"), bytes)
    }


def disputes(claims: Iterable[Claim]) -> dict[IPv4Address, list[Claim]]:
    """Return the competing claims for each address that is claimed more than once."""
    by_address: dict[IPv4Address, list[Claim]] = {}
    for claim in claims:
        by_address.setdefault(claim.address, []).append(claim)
    return {address: rivals for address, rivals in by_address.items() if len(rivals) > 1}


def standings(
    rivals: Sequence[Claim],
    lists: Mapping[PeerId, Collection[Holding]],
    masters: Collection[PeerId],
    bridges: Collection[PeerId] = (),
    *,
    is_within_cluster: bool = True,
) -> dict[Holding, Standing]:
    """Rank the competing claims to one VPN address. Confirmations from the claiming nodes themselves do not count.

    Masters outrank other witnesses only within their cluster, because nodes of another cluster do not know them.
    """
    claimants = {claim.peer for claim in rivals}
    found = {}
    for claim in rivals:
        holding = claim.holding
        witnesses = [peer for peer, listed in lists.items() if peer not in claimants and holding in listed]
        by_masters = sum(peer in masters for peer in witnesses) if is_within_cluster else 0
        is_master = claim.peer in masters and not claim.guest
        found[holding] = Standing(is_master, claim.peer not in bridges, by_masters, len(witnesses))
    return found


def holders(
    claims: Iterable[Claim], pool: IPv4Network, support: Mapping[Holding, Standing] | None = None
) -> dict[IPv4Address, PeerId]:
    """Return the peer that holds each claimed VPN address. `support` ranks the peers that claim the same address."""

    def rank(claim: Claim) -> tuple[Standing, tuple[int, int, bytes]]:
        return (support or {}).get(claim.holding, Standing()), claim.weight

    best: dict[IPv4Address, Claim] = {}
    for claim in claims:
        current = best.get(claim.address)
        if claim.address in pool and (current is None or rank(claim) > rank(current)):
            best[claim.address] = claim
    return {address: claim.peer for address, claim in best.items()}


def without_guests(held: Mapping[IPv4Address, PeerId], claims: Iterable[Claim]) -> dict[IPv4Address, PeerId]:
    """Return the VPN addresses that nodes use themselves, without those leased for WireGuard clients (guests)."""
    guests = {(claim.address, claim.peer) for claim in claims if claim.guest}
    return {address: peer for address, peer in held.items() if (address, peer) not in guests}


def held_by(peer: PeerId, held: Mapping[IPv4Address, PeerId]) -> IPv4Address | None:
    """Return the VPN address that a peer holds. If the peer holds several, return the lowest."""
    return min((address for address, holder in held.items() if holder == peer), default=None)


def free_address(pool: IPv4Network, peer: PeerId, held: Mapping[IPv4Address, PeerId]) -> IPv4Address | None:
    """Return a free VPN address, or None if the pool is full. The peer ID decides where the search starts.

    So a node tends to get its former address, and nodes that start together rarely claim the same one.
    """
    first = int(pool.network_address) + 1
    count = pool.num_addresses - 2
    if count < 1:
        return None
    start = int.from_bytes(hashlib.sha256(peer.public_key).digest()[:8]) % count
    for step in range(count):
        address = IPv4Address(first + (start + step) % count)
        if address not in held:
            return address
    return None


def renewed(entry: Entry) -> Entry:
    """Return a ledger entry for renewal. For an address lease, increment its renewal count.

    A higher count gives the lease priority if two nodes want the same address.
    """
    if entry.bucket != LEASES or not isinstance(entry.content, dict):
        return entry
    renewals = entry.content.get("renewals")
    return replace(entry, value=pack({**entry.content, "renewals": renewals + 1 if isinstance(renewals, int) else 0}))
