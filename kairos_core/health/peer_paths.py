"""Explains how this node reaches a peer: directly, by holes punched into two NATs, or relayed; and why."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from kairos_core.model import Address, Finding, Reachability, Severity

DIRECT, PUNCHED, RELAYED = "direct", "punched", "relayed"

SAME_NETWORK = "in the same network"

MAX_NAMES = 8
"""Peers named in one finding; the rest are counted. `kairos status` names all."""

_BEHIND_NAT = (Reachability.CONE, Reachability.NAT, Reachability.SYMMETRIC)
_FORWARD = "switch PCP or NAT-PMP on in one of the routers, or forward the UDP ports of Kairos there"


@dataclass(frozen=True, slots=True)
class PathFacts:
    """The facts on the path to one living peer. `ours` and `theirs` are values of `Reachability`, or empty."""

    endpoint: Address | None = None  # where the peer answers
    relay: str = ""
    is_near: bool = False  # the endpoint is in a network of this machine
    published: tuple[str, ...] = ()  # the peer's addresses, external ones last
    ours: str = ""
    theirs: str = ""


@dataclass(frozen=True, slots=True, order=True)
class PeerPath:
    """The path to a peer, in words; all empty where there is none."""

    kind: str = ""
    reason: str = ""
    relay: str = ""
    remedy: str = ""


def explain_path(facts: PathFacts) -> PeerPath:
    """Return the kind of a path and its reason."""
    if facts.relay:
        reason, remedy = _obstacle(facts)
        return PeerPath(RELAYED, reason, facts.relay, remedy)
    if facts.endpoint is None:
        return PeerPath()
    if reason := _opening(facts, facts.endpoint):
        return PeerPath(DIRECT, reason)
    if facts.ours in _BEHIND_NAT and _is_translated(facts, facts.endpoint):
        return PeerPath(PUNCHED, "both are behind a NAT, and each has opened its own by sending")
    return PeerPath(DIRECT, "a route leads to its address")


def _opening(facts: PathFacts, endpoint: Address) -> str:
    """Return why a path needs no hole in a NAT; empty where it may."""
    if facts.is_near:
        return SAME_NETWORK
    if endpoint.is_ipv6:
        return "by IPv6, without NAT"
    if who := _who_is(Reachability.PUBLIC, facts):
        return f"no NAT is in front of {who}"
    if who := _who_is(Reachability.FORWARDED, facts):
        return f"a router forwards ports to {who}"
    return ""


def _is_translated(facts: PathFacts, endpoint: Address) -> bool:
    """Say whether an IPv4 endpoint is at the peer's router. A peer behind a symmetric NAT publishes no such address."""
    hosts = [text.rpartition(":")[0] for text in facts.published]
    has_external = len(hosts) > 1 and facts.theirs != Reachability.SYMMETRIC
    return endpoint.host not in (hosts[:-1] if has_external else hosts)


def _obstacle(facts: PathFacts) -> tuple[str, str]:
    """Return why no direct path works, as far as both ends can tell, and the remedy."""
    if who := _who_is(Reachability.BLOCKED, facts):
        return f"UDP seems blocked for {who}: no DHT node answers", "let UDP out to any port, and its answers in"
    if who := _who_is(Reachability.SYMMETRIC, facts):
        return f"the NAT of {who} gives each destination another port (symmetric)", _FORWARD
    if who := _who_is("", facts):
        reason = f"no known address answers by UDP, and no DHT has told the external one of {who}"
        return reason, "let UDP through between them; across NATs use a DHT: the public one, or p2p.bootstrap"
    if Reachability.NAT in (facts.ours, facts.theirs):
        return (
            "UDP gets out of both, but not across: a NAT may be symmetric, which takes two DHT nodes to tell",
            _FORWARD,
        )
    return "UDP gets out of both, but not across: a firewall drops it, or punching is not done yet", _FORWARD


def _who_is(reachability: str, facts: PathFacts) -> str:
    if facts.ours == reachability:
        return "both" if facts.theirs == reachability else "this machine"
    return "the peer" if facts.theirs == reachability else ""


def examine_paths(paths: Iterable[tuple[str, PeerPath]]) -> Iterator[Finding]:
    """Yield one finding for all peers with the same path and reason; `paths` has each with the name of its peer."""
    groups: dict[PeerPath, list[str]] = {}
    for name, path in sorted(paths):
        if path.kind:
            groups.setdefault(path, []).append(name)
    for path, names in sorted(groups.items()):
        rest = f" and {len(names) - MAX_NAMES} more" if len(names) > MAX_NAMES else ""
        how = f"{path.kind} by {path.relay}" if path.relay else path.kind
        message = f"{', '.join(names[:MAX_NAMES])}{rest}: {how}; {path.reason}"
        yield Finding("path", Severity.NOTE if path.relay else Severity.OK, message, path.remedy)
