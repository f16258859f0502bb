"""Describes which machines a node cannot reach through a direct VPN tunnel. No I/O.

Nodes publish only these exceptions, so a network in which all tunnels work sends nothing about them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from kairos_core.health.situation import Situation
from kairos_core.model import Finding, PeerId, Severity

__all__ = ["Connectivity"]

MAX_NAMED = 8
"""Maximum peers of each kind in one entry. Without it, the entries of a network with many NATs grow quadratically."""


@dataclass(frozen=True, slots=True)
class Connectivity:
    """The live peers to which a node has no tunnel, and those that it reaches only through a relay."""

    unreached: frozenset[PeerId] = frozenset()
    relayed: frozenset[PeerId] = frozenset()

    @classmethod
    def of_members(cls, members: Iterable[Mapping[str, Any]]) -> Connectivity:
        """Find the unreachable and the relayed peers in the `members` list of a network plugin's status."""
        ways = [(way_to(member), member.get("peer")) for member in members]
        return cls(*(_peers(peer for way, peer in ways if way == kind) for kind in ("waiting", "relayed")))

    @classmethod
    def decode(cls, content: object) -> Connectivity:
        """Decode the connectivity that a peer has published, skipping malformed parts. Never raises."""
        fields = content if isinstance(content, Mapping) else {}
        lists = (fields.get("unreached"), fields.get("relayed"))
        return cls(*(_peers(each[:MAX_NAMED] if isinstance(each, list | tuple) else ()) for each in lists))

    def encode(self) -> dict[str, list[str]] | None:
        """Return the value to publish, or None (which deletes the entry) if all tunnels are direct."""
        fields = {"unreached": self.unreached, "relayed": self.relayed}
        return {name: sorted(map(str, peers))[:MAX_NAMED] for name, peers in fields.items() if peers} or None

    def __and__(self, other: Connectivity) -> Connectivity:
        return Connectivity(self.unreached & other.unreached, self.relayed & other.relayed)

    def among(self, peers: frozenset[PeerId]) -> Connectivity:
        """Return a copy of this connectivity report that includes only the given peers."""
        return self & Connectivity(peers, peers)


def members_of(state: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the `members` list of a network plugin's status (one item per tunnel), or an empty list."""
    members = state.get("members")
    return [each for each in members if isinstance(each, Mapping)] if isinstance(members, list) else []


def way_to(member: Mapping[str, Any]) -> str:
    """Return the state of the tunnel to a member: `waiting` for a handshake, `relayed` or `direct`."""
    if member.get("state") == "waiting":
        return "waiting"
    return "relayed" if str(member.get("path")).startswith("relay") else "direct"


def examine_reach(it: Situation, reaches: Mapping[PeerId, Connectivity]) -> Iterator[Finding]:
    """Report the peer that lacks the most VPN tunnels. The network plugin checks this node's own tunnels."""
    me = it.view.me
    lacking = {peer: lost for peer, reach in reaches.items() if peer != me and (lost := reach.unreached - {me})}
    if lacking:
        worst = min(lacking, key=lambda peer: (-len(lacking[peer]), it.name_of(peer)))
        message = f"{it.name_of(worst)} has no tunnel to {it.names_of(lacking[worst])}"
        yield Finding(
            "other tunnels",
            Severity.WRONG,
            message,
            it.doctor_advice(worst),
            code="tunnels-missing",
            subject=it.name_of(worst),
        )


def _peers(texts: Iterable[object]) -> frozenset[PeerId]:
    found = set()
    for text in texts:
        with suppress(ValueError):
            found.add(PeerId.parse(str(text)[:64]))
    return frozenset(found)
