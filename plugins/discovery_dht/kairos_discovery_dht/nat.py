"""Where others see this node's socket, and the kind of NAT that this shows: DHT nodes tell it (BEP 42). Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container
from enum import StrEnum

from kairos_core import Address, Finding, Reachability, Severity

CHECK = "NAT"
"""The name of the finding: `kairos status` shows it too."""

VOTES = 16
"""Hosts whose reports count: those that replied last."""

AGREEING = 3
"""Hosts in a row that report a new address, and so outvote all earlier reports: the router has another address now.
Lowering it follows sooner, and lets fewer liars mislead us."""


class Nat(StrEnum):
    """The kind of NAT between this node and the others, as far as its peers are concerned (RFC 4787, section 4.1)."""

    UNKNOWN = "unknown"
    NONE = "none"
    SAME = "same port for all"
    SYMMETRIC = "another port for each"


REACHABILITY = {
    Nat.UNKNOWN: Reachability.NAT,
    Nat.NONE: Reachability.PUBLIC,
    Nat.SAME: Reachability.CONE,
    Nat.SYMMETRIC: Reachability.SYMMETRIC,
}
"""The word that peers are told for each kind, once a DHT node has replied."""


class Reports:
    """The reports of other hosts on our external address."""

    def __init__(self) -> None:
        self.address: Address | None = None
        """Our external address as most of the last reports tell it; None until there is one."""
        self._told: dict[str, Address] = {}  # by the host that reports, the latest last

    def note(self, host: str, seen: Address) -> None:
        """Take the report of a host."""
        self._told.pop(host, None)
        self._told[host] = seen
        if len(self._told) > VOTES:
            del self._told[next(iter(self._told))]
        latest = list(self._told.items())[-AGREEING:]
        if seen != self.address and len(latest) == AGREEING and {each for _, each in latest} == {seen}:
            self._told = dict(latest)
        votes = Counter(self._told.values())
        [(best, count)] = votes.most_common(1)
        if self.address is None or votes[self.address] < count:  # else it would change all the time behind some NATs
            self.address = best

    @property
    def steady(self) -> Address | None:
        """The external address if peers can use it too: None behind a symmetric NAT, and while too few have told."""
        return self.address if self._kind in (Nat.SAME, Nat.UNKNOWN) and self._told else None

    def finding(self, own_hosts: Container[str], port: int) -> Finding:
        """Say in one line how peers in other networks reach this machine, whose socket has this port."""
        nat, seen = self.nat(own_hosts), self.address
        if seen is None:
            message = (
                "nobody outside answers by UDP, so no node of another network is found: a firewall stops it, or there "
                "is no Internet"
            )
            remedy = "let UDP out to any port. If all machines are in one LAN, none is missing: set p2p.disable_dht"
            return Finding(CHECK, Severity.NOTE, message, remedy)
        if nat is Nat.SYMMETRIC:
            message = (
                f"others see this machine at {seen.host}, at another port for each destination (symmetric): peers "
                "behind such a router, or a strict one, are reached through a third machine"
            )
            return Finding(CHECK, Severity.NOTE, message, f"forward UDP port {port} of the router to this machine")
        sentences = {
            Nat.NONE: f"none; this machine has the address at which others see it, {seen}",
            Nat.SAME: f"others see this machine at {seen}, all at the same port, so peers reach it directly",
            Nat.UNKNOWN: f"others see this machine at {seen}; too few answer to tell the kind of NAT",
        }
        return Finding(CHECK, Severity.OK, sentences[nat])

    def nat(self, own_hosts: Container[str]) -> Nat:
        """Return the kind of NAT. `own_hosts` are this machine's own addresses."""
        return Nat.NONE if self.address is not None and self.address.host in own_hosts else self._kind

    @property
    def _kind(self) -> Nat:
        if self.address is None:
            return Nat.UNKNOWN
        alike = [told for told in self._told.values() if told.is_ipv6 is self.address.is_ipv6]
        count = alike.count(self.address)
        if len(alike) < 2:  # in a DHT of one node nobody can tell
            return Nat.UNKNOWN
        return Nat.SAME if count > len(alike) / 2 else Nat.SYMMETRIC
