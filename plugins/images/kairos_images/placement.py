"""Decides which nodes hold an image, and which node fetches from which. No I/O.

While the cluster has images, each node publishes {"held": [ID, …], "problems": {PUSH ID: message}} in the topic
`images`. All nodes compute the same result from those entries, so there is no coordinator.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any

from kairos_core import Member, PeerId
from kairos_core.cluster.machine_names import safe_name
from kairos_images.catalog import INCOMPLETE, Image
from kairos_sdk.text import clean

COPIES = 2

MAX_HELD = 700
"""Images that fit into a ledger entry. A node that holds more lists those with the lowest IDs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """A member that can hold images, with its entry."""

    peer: PeerId
    name: str
    site: str
    alive: bool
    held: frozenset[str]
    problems: Mapping[str, str]
    router: str = ""
    location: str = ""


class Placement:
    """The members of one cluster at one moment. The cost of a question about an image does not grow with them."""

    def __init__(self, members: Iterable[Member], entries: Mapping[PeerId, Mapping[str, Any]]) -> None:
        self.members = {each.peer: each for each in members}
        self.nodes = [_read(each, entries[peer]) for peer, each in sorted(self.members.items()) if peer in entries]
        self.online = [node for node in self.nodes if node.alive]
        self.full = [node for node in self.online if len(node.held) >= MAX_HELD]
        self._by_site: dict[str, list[Node]] = {}
        self._by_location: dict[str, list[Node]] = {}
        self._by_router: dict[str, dict[str, list[Node]]] = {}  # and then by site
        self._by_image: dict[str, list[Node]] = {}
        self._by_problem: dict[str, list[Node]] = {}
        for node in self.nodes:
            for image_id in node.held:
                self._by_image.setdefault(image_id, []).append(node)
        for node in self.online:
            self._by_site.setdefault(node.site, []).append(node)
            self._by_location.setdefault(node.location, []).append(node)
            if node.router:
                self._by_router.setdefault(node.router, {}).setdefault(node.site, []).append(node)
            for push_id in node.problems:
                self._by_problem.setdefault(push_id, []).append(node)
        self._last_listed = min((max(node.held) for node in self.full), default=None)

    @property
    def is_complete(self) -> bool:
        """True if each online node has published its entry. A node without the plugin never does."""
        expected = {peer for peer, each in self.members.items() if each.alive and each.role}
        return expected <= {node.peer for node in self.online}

    def holders(self, image: Image) -> list[Node]:
        """Return the online nodes that have all files of an image."""
        return [node for node in self.all_holders(image) if node.alive]

    def all_holders(self, image: Image) -> Sequence[Node]:
        """Like `holders`, but with the offline nodes."""
        return self._by_image.get(image.id, ())

    def failed(self, image: Image) -> Sequence[Node]:
        """Return the online nodes that could not copy an image."""
        return self._by_problem.get(image.push_id, ())

    def may_be_unlisted(self, image: Image) -> bool:
        """Return True if an online node may hold an image, although its entry has no room to say so."""
        return self._last_listed is not None and image.id > self._last_listed

    def chosen(self, image: Image) -> list[Node]:
        """Return the nodes that should hold an image: at two sites if possible, and the pushing site's node first.

        Ties go to the lowest peer ID, whatever the image. So a new version finds its unchanged layers in place.
        During a push, a neighbour of the first node holds it too, so the command need not wait for the other site.
        The pushing machine's router only breaks ties, so it moves no existing copy.
        """
        source = self.members.get(image.source)
        home = source.site if source else None
        router = self._router_of_source(image)
        chosen = list[Node]()
        rest = self._candidates(image, home)

        def cost(node: Node) -> tuple[bool, ...]:
            shares_site = any(each.site == node.site for each in chosen)
            distance = node.site != home, node.router != router
            return image.push_id in node.problems, shares_site, image.id not in node.held, *distance

        while rest and len(chosen) < COPIES:
            chosen.append(min(rest, key=cost))
            rest.remove(chosen[-1])
        if image.state == INCOMPLETE and len({node.site for node in chosen}) > 1:
            chosen += sorted((node for node in rest if node.site == chosen[0].site), key=cost)[:1]
        return chosen

    def _router_of_source(self, image: Image) -> str | None:
        source = self.members.get(image.source)
        return source.router if source and source.router and not source.site else None

    def _candidates(self, image: Image, home: str | None) -> list[Node]:
        """Return those online nodes that `chosen` could pick, sorted by peer ID.

        Nodes that neither hold the image nor have failed differ only in their site. So the first few of the first few
        sites will do, besides those at `home` or behind the pushing machine's router, and next to the nodes that
        do differ.
        """
        special = [*self.holders(image), *self.failed(image)]
        few = len(special) + COPIES + 1
        neighbours = self._by_router.get(self._router_of_source(image) or "", {})
        sites = {*islice(self._by_site, few), *neighbours, *(node.site for node in special)}
        if home is not None:
            sites.add(home)
        ordinary = [node for site in sites for node in self._by_site.get(site, [])[:few]]
        ordinary += [node for nodes in neighbours.values() for node in nodes[:few]]
        by_peer = {node.peer: node for node in (*special, *ordinary)}
        return [by_peer[peer] for peer in sorted(by_peer)]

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
        neighbours = (
            *(node for node in chosen if node.location == me.location),
            *self._by_location.get(me.location, ()),
        )
        near = list(islice((node for node in neighbours if image.push_id not in node.problems), 1))
        return next((node.peer for node in (*near, *chosen[:1]) if node.peer != me.peer), None)


def _read(member: Member, entry: Mapping[str, Any]) -> Node:
    held = entry.get("held")
    problems = entry.get("problems")
    return Node(
        peer=member.peer,
        name=safe_name(member.name, member.peer),
        site=member.site,
        router=member.router,
        location=member.location,
        alive=member.alive,
        held=frozenset(map(clean, held if isinstance(held, list) else ())),
        problems={key: clean(text, 300) for key, text in problems.items()} if isinstance(problems, dict) else {},
    )
