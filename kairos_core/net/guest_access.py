"""Access rules for a guest (a standard WireGuard client), set by `kairos vpn peer add --allow`. No I/O.

A rule is `TARGET[:PORTS[/PROTOCOL]]`, such as `nodes:80,443`, `192.168.1.0/24`, `10.1.0.5:5000-5010/udp` or
`[fd00::/64]:22`. A guest may ping every target that it has a rule for.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Any

from kairos_core.net.port_ranges import PortRanges

__all__ = ["AccessRule"]

NODES = "nodes"
INTERNET = "internet"

DEFAULT_RULE = "nodes:53,80,443"
"""DNS and the ingress controller. A node port is left out, because every LoadBalancer Service has one."""

_NODE_PORTS = "30000-32767"
_FORMER_DEFAULT = f"{DEFAULT_RULE},{_NODE_PORTS}"
"""The rule that releases up to 0.9.0 have stored for `default`."""

MAX_RULES = 16
"""Rules per guest. Limits how much one member can add to every node's packet filter."""
MAX_RULE_LENGTH = 120

_RULE = re.compile(r"(?:\[(?P<ipv6>.+)\]|(?P<target>[^:]+)):(?P<ports>[^:/]+)(?:/(?P<protocol>tcp|udp))?")


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessRule:
    """A rule that lets a WireGuard client reach a target: with all protocols, or on ports (default: TCP and UDP)."""

    target: str | IPv4Network | IPv6Network
    ports: PortRanges | None = None
    protocol: str = ""

    def __str__(self) -> str:
        target = self.target
        text = str(target if isinstance(target, str) or target.num_addresses > 1 else target.network_address)
        if self.ports is None:
            return text
        host = f"[{text}]" if ":" in text else text
        return f"{host}:{self.ports}/{self.protocol}".removesuffix("/")


@dataclass(frozen=True, slots=True)
class GuestAccess:
    """The access rules of a WireGuard client (guest). `rules` is None if the client is unrestricted."""

    rules: tuple[AccessRule, ...] | None = None

    @classmethod
    def parse(cls, texts: object) -> GuestAccess:
        """Parse a user's list of rules, which may include `default` and `all`. Raises ValueError."""
        if not isinstance(texts, list | tuple) or len(texts) > MAX_RULES:
            raise ValueError(f"the guest's field allow must be a list of up to {MAX_RULES} rules")
        rules = [_parse_rule(DEFAULT_RULE if text == "default" else text) for text in texts if text != "all"]
        if _FORMER_DEFAULT in map(str, rules):  # stored as one rule, it would be read as `default`
            rules = [each for each in rules if str(each) != _FORMER_DEFAULT]
            rules += map(_parse_rule, (DEFAULT_RULE, f"{NODES}:{_NODE_PORTS}"))
        return cls(None if "all" in texts else tuple(dict.fromkeys(rules)))

    @classmethod
    def of(cls, guest: Mapping[str, Any]) -> GuestAccess:
        """Read a WireGuard client's access rules from its `allow` field. Invalid rules allow nothing."""
        if "allow" not in guest:
            return cls()
        texts = guest["allow"]
        rules = []
        for text in texts[:MAX_RULES] if isinstance(texts, list | tuple) else ():
            with suppress(ValueError):
                rules.append(_parse_rule(DEFAULT_RULE if text == _FORMER_DEFAULT else text))
        return cls(tuple(rules))

    @property
    def is_restricted(self) -> bool:
        """True if nodes must filter the packets of this WireGuard client."""
        return self.rules is not None

    @property
    def texts(self) -> list[str]:
        """The guest's access rules, as strings that the method `parse` accepts."""
        return ["all"] if self.rules is None else list(map(str, self.rules))

    @property
    def may_use_dns(self) -> bool:
        """True if the guest gets nodes as its DNS servers."""
        return any(each in ("all", NODES, f"{NODES}:53", DEFAULT_RULE) for each in self.texts)

    @property
    def document(self) -> dict[str, Any]:
        """The guest's access rules, as fields of a ledger entry. `GuestAccess.of` reads these fields."""
        return {"allow": self.texts} if self.is_restricted else {}

    def check_routes(self, routes: Iterable[str]) -> None:
        """Raise ValueError if a restricted WireGuard client offers a default route: it could use any source address."""
        if self.is_restricted and any(route.endswith("/0") for route in routes):
            raise ValueError(
                "a WireGuard guest with a default route cannot have access rules. Add --allow all, or remove that route"
            )


def read_guests(entry: Mapping[str, Any]) -> dict[Any, Any]:
    """Return the WireGuard clients (guests) in a node's `vpn-peers` ledger entry, by name, without validation."""
    groups = (entry.get(field) for field in ("peers", "restricted"))
    return {name: guest for group in groups if isinstance(group, Mapping) for name, guest in group.items()}


def write_guests(guests: Mapping[str, Mapping[str, Any]]) -> dict[str, Any]:
    """Return the fields of a `vpn-peers` ledger entry that lists the given WireGuard clients (guests).

    Restricted guests have their own field. A reader that knows nothing of their rules does not serve them.
    """
    restricted = {name: guest for name, guest in guests.items() if "allow" in guest}
    others = {name: guest for name, guest in guests.items() if name not in restricted}
    return {"peers": others, **({"restricted": restricted} if restricted else {})}


def _parse_rule(text: object) -> AccessRule:
    if not isinstance(text, str) or len(text) > MAX_RULE_LENGTH:
        raise ValueError(f"an access rule must be a string of up to {MAX_RULE_LENGTH} characters")
    try:
        if (match := _RULE.fullmatch(text)) is None:
            return AccessRule(target=_parse_target(text))
        target = _parse_target(match["ipv6"] or match["target"])
        ports = PortRanges.parse(match["ports"].split(","))
    except ValueError as error:
        raise ValueError(f"invalid access rule {text!a}: {error} (examples: nodes:22, 192.168.1.0/24:53/udp)") from None
    return AccessRule(target=target, ports=ports, protocol=match["protocol"] or "")


def _parse_target(text: str) -> str | IPv4Network | IPv6Network:
    if text in (NODES, INTERNET):
        return text
    if "%" not in text:  # an IPv6 zone can contain any text, and rules end up in nft commands
        with suppress(ValueError):
            return ip_network(text)
    raise ValueError(f"expected {NODES}, {INTERNET}, an IP address or a network, and optionally :PORTS")
