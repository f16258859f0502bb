"""Explains how and why this node reaches a peer: directly, by NAT hole punching, or through a relay."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from kairos_core.model import Address, Finding, Reachability, Severity

DIRECT = "direct"
PUNCHED = "punched"
RELAYED = "relayed"

SAME_NETWORK = "in the same network"

MAX_NAMES = 8
"""Maximum number of peers named in one finding; the rest are counted. `kairos status` lists them all."""

_BEHIND_NAT = (Reachability.CONE, Reachability.NAT, Reachability.SYMMETRIC)
_FORWARD = (
    "at a site whose router has a public address, enable UPnP, PCP or NAT-PMP and restart the agent, or forward the "
    'ports that kairos doctor names there under "port forwarding"'
)


@dataclass(frozen=True, slots=True)
class PathFacts:
    """Facts about the network path to a live peer. `ours` and `theirs` describe each side's NAT, or are empty."""

    endpoint: Address | None = None  # where the peer answers
    relay: str = ""
    is_near: bool = False  # the endpoint is in a network of this machine
    published: tuple[str, ...] = ()  # the peer's addresses, external ones last
    ours: str = ""
    theirs: str = ""


@dataclass(frozen=True, slots=True, order=True)
class PeerPath:
    """A readable description of the path to a peer. All fields are empty if there is no path."""

    kind: str = ""
    reason: str = ""
    relay: str = ""
    remedy: str = ""


def explain_path(facts: PathFacts) -> PeerPath:
    """Describe how this node reaches a peer (directly, by hole punching or by relay), and why."""
    if facts.relay:
        reason, remedy = _obstacle(facts)
        return PeerPath(RELAYED, reason, facts.relay, remedy)
    if facts.endpoint is None:
        return PeerPath()
    if reason := _opening(facts, facts.endpoint):
        return PeerPath(DIRECT, reason)
    if facts.ours in _BEHIND_NAT and _is_translated(facts, facts.endpoint):
        return PeerPath(PUNCHED, "both are behind a NAT, and UDP hole punching succeeded")
    return PeerPath(DIRECT, "a route leads to its address")


def _opening(facts: PathFacts, endpoint: Address) -> str:
    """Return why the path to a peer works without NAT hole punching, or "" if it may need hole punching."""
    if facts.is_near:
        return SAME_NETWORK
    if endpoint.is_ipv6:
        return "by IPv6, without NAT"
    if side := _side_with(Reachability.PUBLIC, facts):
        return f"no NAT is in front of {side}"
    if side := _side_with(Reachability.FORWARDED, facts):
        return f"a router forwards ports to {side}"
    return ""


def _is_translated(facts: PathFacts, endpoint: Address) -> bool:
    """Return True if an IPv4 endpoint belongs to the peer's NAT router. A symmetric NAT's address is not published."""
    hosts = [text.rpartition(":")[0] for text in facts.published]
    has_external = len(hosts) > 1 and facts.theirs != Reachability.SYMMETRIC
    return endpoint.host not in (hosts[:-1] if has_external else hosts)


def _obstacle(facts: PathFacts) -> tuple[str, str]:
    """Return the likely reason why no direct path works, and the fix."""
    if side := _side_with(Reachability.BLOCKED, facts):
        return f"UDP seems blocked for {side}: no DHT node answers", "allow outgoing UDP to any port, and its replies"
    if side := _side_with(Reachability.SYMMETRIC, facts):
        return f"the NAT of {side} uses a different port for each destination (symmetric)", _FORWARD
    if side := _side_with("", facts):
        reason = f"no known address answers by UDP, and no DHT has reported the external address of {side}"
        return reason, "allow UDP between them; across NATs use a DHT: the public one, or p2p.bootstrap"
    if Reachability.NAT in (facts.ours, facts.theirs):
        return (
            "both can send UDP, but not to each other: a NAT may be symmetric (detecting that needs two DHT nodes)",
            _FORWARD,
        )
    return "both can send UDP, but not to each other: a firewall drops it, or hole punching is in progress", _FORWARD


def _side_with(reachability: str, facts: PathFacts) -> str:
    if facts.ours == reachability:
        return "both" if facts.theirs == reachability else "this machine"
    return "the peer" if facts.theirs == reachability else ""


def examine_paths(paths: Iterable[tuple[str, PeerPath]]) -> Iterator[Finding]:
    """Group peers by how and why they are reached, and yield one finding per group. `paths` has (name, path) pairs."""
    groups: dict[PeerPath, list[str]] = {}
    for name, path in sorted(paths):
        if path.kind:
            groups.setdefault(path, []).append(name)
    for path, names in sorted(groups.items()):
        rest = f" and {len(names) - MAX_NAMES} more" if len(names) > MAX_NAMES else ""
        how = f"{path.kind} by {path.relay}" if path.relay else path.kind
        message = f"{', '.join(names[:MAX_NAMES])}{rest}: {how}; {path.reason}"
        if path.relay:
            yield Finding("path", Severity.NOTE, message, path.remedy, code="path-relayed", subject=names[0])
        else:
            yield Finding("path", Severity.OK, message, path.remedy)
