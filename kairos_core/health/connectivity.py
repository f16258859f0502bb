"""Describes which machines a node's tunnels do not reach directly. Pure.

Nodes publish only these exceptions, so a network in which all tunnels work sends nothing about them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from kairos_core.health.summary import Situation
from kairos_core.model import Finding, PeerId, Severity

MAX_NAMED = 8
"""Peers of each kind in one entry. Keeps the entries of a network behind many NATs from growing with its square."""


@dataclass(frozen=True, slots=True)
class Connectivity:
    """The living peers to which a node has no tunnel, and those to which it has one only through a relay."""

    unreached: frozenset[PeerId] = frozenset()
    relayed: frozenset[PeerId] = frozenset()

    @classmethod
    def of_members(cls, members: Iterable[Mapping[str, Any]]) -> Connectivity:
        """Find the exceptions among the `members` of a network's state."""
        ways = [(way_to(member), member.get("peer")) for member in members]
        return cls(*(_peers(peer for way, peer in ways if way == kind) for kind in ("waiting", "relayed")))

    @classmethod
    def decode(cls, content: object) -> Connectivity:
        """Read a peer's entry, without its malformed parts. Never raises."""
        fields = content if isinstance(content, Mapping) else {}
        lists = (fields.get("unreached"), fields.get("relayed"))
        return cls(*(_peers(each[:MAX_NAMED] if isinstance(each, list | tuple) else ()) for each in lists))

    def encode(self) -> dict[str, list[str]] | None:
        """Return the value to publish; None, which deletes the entry, where there is no exception."""
        fields = {"unreached": self.unreached, "relayed": self.relayed}
        return {name: sorted(map(str, peers))[:MAX_NAMED] for name, peers in fields.items() if peers} or None

    def __and__(self, other: Connectivity) -> Connectivity:
        return Connectivity(self.unreached & other.unreached, self.relayed & other.relayed)

    def among(self, peers: frozenset[PeerId]) -> Connectivity:
        """Return only the exceptions that concern these peers."""
        return self & Connectivity(peers, peers)


def members_of(state: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the `members` of a network's state, one for each tunnel; none for a network that lists no tunnels."""
    members = state.get("members")
    return [each for each in members if isinstance(each, Mapping)] if isinstance(members, list) else []


def way_to(member: Mapping[str, Any]) -> str:
    """Return the way of the tunnel to a member: `waiting` for a handshake, `relayed` or `direct`."""
    if member.get("state") == "waiting":
        return "waiting"
    return "relayed" if str(member.get("path")).startswith("relay") else "direct"


def examine_reach(it: Situation, reaches: Mapping[PeerId, Connectivity]) -> Iterator[Finding]:
    """Yield a finding on the other machine that lacks the most tunnels. This node's network examines its own."""
    me = it.view.me
    lacking = {peer: lost for peer, reach in reaches.items() if peer != me and (lost := reach.unreached - {me})}
    if lacking:
        worst = min(lacking, key=lambda peer: (-len(lacking[peer]), it.name_of(peer)))
        message = f"{it.name_of(worst)} has no tunnel to {it.names_of(lacking[worst])}"
        yield Finding("other tunnels", Severity.WRONG, message, f"on {it.name_of(worst)}: kairos doctor")


def _peers(texts: Iterable[object]) -> frozenset[PeerId]:
    found = set()
    for text in texts:
        with suppress(ValueError):
            found.add(PeerId.parse(str(text)[:64]))
    return frozenset(found)
