"""Chooses the machines that know a destination's URL, and says which of them send now."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from kairos_core import JobHost, KairosError, Member, PeerId
from kairos_core.cluster.machine_names import safe_name
from kairos_notify.destinations import Destination
from kairos_notify.naming import NAME
from kairos_sdk.peers.messages import ServiceClient

MAX_SENDERS = 5
"""More senders survive more failures, but each of them knows the URL."""

MAX_ASKED = 20
"""Machines that are asked whether they can send."""

ASK_TIME = 8.0
"""Seconds in which a machine must answer."""


def rank(nodes: Iterable[Member], masters: Collection[PeerId]) -> list[PeerId]:
    """Sort machines by preference: the masters, then one machine of each other site, then the other workers.

    One worker is always among the first MAX_SENDERS, because masters often fail together.
    """
    ordered = sorted(nodes, key=lambda each: (each.is_metered, each.name, each.peer))
    first = [each.peer for each in ordered if each.peer in masters]
    sites = {each.site for each in ordered if each.peer in masters}
    elsewhere = []
    rest = []
    for each in ordered:
        if each.peer in masters:
            continue
        if each.site in sites:
            rest.append(each.peer)
        else:
            elsewhere.append(each.peer)
            sites.add(each.site)
    workers = elsewhere + rest
    return first[: MAX_SENDERS - 1] + workers[:1] + first[MAX_SENDERS - 1 :] + workers[1:]


def masters_of(host: JobHost) -> frozenset[PeerId]:
    """Return the elected masters."""
    cluster = host.cluster
    return cluster.masters if cluster else frozenset()


def nodes_of(host: JobHost) -> list[Member]:
    """Return the machines of a node's cluster, without bridges."""
    entries = host.cluster_entries("peers")
    return [each for each in host.cluster_members() if entries.get(each.peer, {}).get("kind") == "node"]


def name_of(host: JobHost, peer: PeerId) -> str:
    """Return a machine's name."""
    return safe_name(host.cluster_entries("peers").get(peer, {}).get("name"), peer)


async def find_senders(host: JobHost) -> list[PeerId]:
    """Return the best machines that answer, and run this plugin."""
    masters = masters_of(host)
    nodes = {each.peer: each for each in nodes_of(host) if each.alive}
    asked = rank(nodes.values(), masters)[:MAX_ASKED]
    answers = await asyncio.gather(*(_can_send(host, peer) for peer in asked))
    able = [nodes[peer] for peer, can_send in zip(asked, answers, strict=True) if can_send]
    return rank(able, masters)[:MAX_SENDERS]


async def _can_send(host: JobHost, peer: PeerId) -> bool:
    if peer == host.me.peer:
        return host.job(NAME) is not None
    return await ask(host, peer, {"request": "ping"}) is not None


async def ask(host: JobHost, peer: PeerId, request: Mapping[str, object]) -> Mapping[str, object] | None:
    """Send a request to the plugin on another machine. Return None if that fails."""
    try:
        async with asyncio.timeout(ASK_TIME):
            return await ServiceClient(host, NAME).ask(peer, request)
    except KairosError, TimeoutError:
        return None


def may_send(host: JobHost, destination: Destination, peer: PeerId) -> bool:
    """Return True if a machine may know the URL of a destination."""
    return bool(_allowed(host, destination, [peer]))


def _allowed(host: JobHost, destination: Destination, peers: Collection[PeerId]) -> list[PeerId]:
    """Return the members among `peers` that the operator has chosen, that have replaced such a one, or are masters."""
    allowed = {*destination.sealed_keys, *masters_of(host)}
    if others := set(peers) - allowed:
        me = host.me
        members = [me] if others == {me.peer} else host.cluster_members()  # every worker asks about itself
        allowed |= {each.peer for each in members if destination.sealed_keys.keys() & each.predecessors}
    return [peer for peer in peers if peer in allowed and host.is_member(peer)]


@dataclass(frozen=True, slots=True)
class Sender:
    """A machine that has the key of a destination. `entry` is its ledger entry about that destination."""

    peer: PeerId
    is_alive: bool
    entry: Mapping[str, object]


def topic_of(destination_id: str) -> str:
    """Return the topic in which the senders publish what they have delivered to a destination."""
    return f"{NAME}-{destination_id}"


def senders_of(host: JobHost, destination: Destination) -> list[Sender]:
    """Return the senders of a destination, in the order in which they take over. Other members' entries are ignored."""
    entries = host.cluster_entries(topic_of(destination.id))
    later = sorted(entries.keys() - destination.sealed_keys.keys())
    peers = [peer for peer in (*destination.sealed_keys, *later) if peer in entries]
    allowed = _allowed(host, destination, peers)
    return [Sender(peer, host.is_online(peer), entries[peer]) for peer in allowed]
