"""The desired and the observed network configuration of the kernel. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields
from ipaddress import IPv4Interface, IPv6Interface
from typing import Any

from kairos_core.host.netlink import Interface, Ip, Route, Rule
from kairos_core.net.prefixes import Prefix


@dataclass(frozen=True, slots=True, kw_only=True)
class DesiredLink:
    """An interface that must be up, with this name, MTU and addresses, and the routes that belong to the addresses.

    The caller creates and deletes the interface. `index` identifies it, so another interface of this name is safe.
    """

    name: str
    index: int
    mtu: int
    addresses: tuple[IPv4Interface | IPv6Interface, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class DesiredState:
    """The network configuration that a plugin requests. IPv6 settings are ignored where IPv6 is unavailable."""

    links: tuple[DesiredLink, ...] = ()
    routes: tuple[Route, ...] = ()
    exclusive: tuple[str, ...] = ()
    """The interfaces on which all other Kairos routes of the main table are deleted, such as a previous agent's."""
    protocols: tuple[int, ...] = ()
    """The route protocol numbers that only this plugin uses. All other routes that have one are deleted."""
    rules: tuple[Rule, ...] = ()
    tables: Mapping[str, str] = field(default_factory=dict)
    """The nft commands that create each nftables table, by family and name (`inet example`)."""
    sysctls: Mapping[str, str] = field(default_factory=dict)
    """Values by path below /proc/sys. A sysctl that the kernel lacks is ignored."""
    forwarded: tuple[Prefix, ...] = ()
    """The networks to which the kernel must forward packets."""
    loose: tuple[str, ...] = ()
    """Name patterns of the interfaces whose reverse path filter (RFC 3704) must not be strict."""

    @classmethod
    def of_routes(cls, interface: str, sources: Mapping[Prefix, Ip | None]) -> DesiredState:
        """Return a desired state with exactly these Kairos routes on an interface, each with its source address."""
        routes = tuple(Route(interface, prefix, source=source) for prefix, source in sources.items())
        return cls(routes=routes, exclusive=(interface,))

    @classmethod
    def union(cls, parts: Iterable[DesiredState]) -> DesiredState:
        """Merge several desired network states into one."""
        merged: dict[str, Any] = {each.name: getattr(cls(), each.name) for each in fields(cls)}
        for part in parts:
            for name, value in merged.items():
                merged[name] = value + getattr(part, name) if isinstance(value, tuple) else value | getattr(part, name)
        return cls(**merged)


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedState:
    """The kernel's current interfaces, routes of all tables, routing rules of Kairos, and relevant sysctls."""

    interfaces: tuple[Interface, ...] = ()
    lan: tuple[str, ...] = ()
    """The names of the LAN interfaces. Read only if forwarding is desired."""
    routes: tuple[Route, ...] = ()
    rules: tuple[Rule, ...] = ()
    sysctls: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Sysctl:
    """A sysctl's path below /proc/sys, and its value."""

    path: str
    value: str
