"""Decides which nodes hold an image, and which node fetches from which. No I/O.

While the cluster has images, each node publishes {"held": [ID, …], "problems": {PUSH ID: message}} in the topic
`images`. All nodes compute the same result from those entries, so there is no coordinator.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from kairos_core import Member, PeerId, safe_name
from kairos_images.catalog import INCOMPLETE, Image
from kairos_sdk.text import clean

COPIES = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """A member that can hold images, with its entry."""

    peer: PeerId
    name: str
    site: str
    alive: bool
    held: frozenset[str]
    problems: Mapping[str, str]


class Placement:
    """The members of one cluster at one moment."""

    def __init__(self, members: Iterable[Member], entries: Mapping[PeerId, Mapping[str, Any]]) -> None:
        self.members = {each.peer: each for each in members}
        self.nodes = [_read(each, entries[peer]) for peer, each in sorted(self.members.items()) if peer in entries]
        self.online = [node for node in self.nodes if node.alive]

    @property
    def is_complete(self) -> bool:
        """True if each online node has published its entry. A node without the plugin never does."""
        expected = {peer for peer, each in self.members.items() if each.alive and each.role}
        return expected <= {node.peer for node in self.online}

    def holders(self, image: Image) -> list[Node]:
        """Return the online nodes that have all files of an image."""
        return [node for node in self.online if image.id in node.held]

    def chosen(self, image: Image) -> list[Node]:
        """Return the nodes that should hold an image: at two sites if possible, and the pushing site's node first.

        Ties go to the lowest peer ID, whatever the image. So a new version finds its unchanged layers in place.
        During a push, a neighbour of the first node holds it too, so the command need not wait for the other site.
        """
        source = self.members.get(image.source)
        home = source.site if source else None
        chosen = list[Node]()
        rest = list(self.online)

        def cost(node: Node) -> tuple[bool, ...]:
            shares_site = any(each.site == node.site for each in chosen)
            return image.push_id in node.problems, shares_site, image.id not in node.held, node.site != home

        while rest and len(chosen) < COPIES:
            chosen.append(min(rest, key=cost))
            rest.remove(chosen[-1])
        if image.state == INCOMPLETE and len({node.site for node in chosen}) > 1:
            chosen += sorted((node for node in rest if node.site == chosen[0].site), key=cost)[:1]
        return chosen

    def should_hold(self, image: Image, peer: PeerId) -> bool:
        """Return True for a chosen node, and for a former holder until its replacement has the image."""
        chosen = self.chosen(image)
        holders = self.holders(image)
        is_replaced = all(node in holders for node in chosen)
        return any(node.peer == peer for node in (chosen if is_replaced else chosen + holders))

    def is_spare(self, image: Image, peer: PeerId) -> bool:
        """Return True if a node may delete its copy of an image, because enough other nodes say that they hold it."""
        others = [node for node in self.holders(image) if node.peer != peer]
        return len(others) >= COPIES and not self.should_hold(image, peer)

    def upstream(self, image: Image, me: Member) -> PeerId | None:
        """Return the node through which a member gets an image's files, or None for the first holder.

        That is one node of its own site. That node asks the first holder, so each file enters a site once.
        """
        chosen = self.chosen(image)
        willing = [node for node in (*chosen, *self.online) if image.push_id not in node.problems]
        near = [node for node in willing if node.site == me.site]
        return next((node.peer for node in (*near[:1], *chosen[:1]) if node.peer != me.peer), None)


def _read(member: Member, entry: Mapping[str, Any]) -> Node:
    held = entry.get("held")
    problems = entry.get("problems")
    return Node(
        peer=member.peer,
        name=safe_name(member.name, member.peer),
        site=member.site,
        alive=member.alive,
        held=frozenset(map(clean, held if isinstance(held, list) else ())),
        problems={key: clean(text, 300) for key, text in problems.items()} if isinstance(problems, dict) else {},
    )
