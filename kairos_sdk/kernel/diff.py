"""Computes the changes that turn the kernel's observed state into the desired state. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from enum import Enum
from ipaddress import ip_network

from kairos_core.host.netlink import LOCAL, LOCAL_TABLE, MAIN_TABLE, PROTOCOL, InterfaceAddress, Route, Rule
from kairos_core.net.prefixes import Prefix
from kairos_sdk.kernel.state import DesiredLink, DesiredState, ObservedState, Sysctl
from kairos_sdk.kernel.sysctls import DISABLE_IPV6, desired_sysctls

type Piece = DesiredLink | InterfaceAddress | Route | Rule | Sysctl
type _Slot = tuple[int, Prefix, int]  # table, destination and metric: one route per slot is in effect

_KERNEL = 2  # RTPROT_KERNEL

_IPV6_SUBNET_METRIC = 256
"""The metric of the route that the kernel adds for the subnet of an IPv6 address."""

_IPV6_DEFAULT_METRIC = 1024
"""The metric that the kernel gives an IPv6 route that was added with the metric 0."""


class Action(Enum):
    """The kind of change to the kernel's network configuration. The value is the verb that messages use."""

    ADD = "add"
    SET = "set"
    DELETE = "delete"


@dataclass(frozen=True, slots=True)
class Change:
    """One change to the kernel's network configuration, such as adding a route."""

    action: Action
    piece: Piece

    def __str__(self) -> str:
        return f"{self.action.value} {describe(self.piece)}"


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """The network settings that Kairos has made in the kernel, to distinguish them from those of other software."""

    links: frozenset[int] = frozenset()
    routes: frozenset[_Slot] = frozenset()
    rules: frozenset[Rule] = frozenset()
    sysctls: frozenset[str] = frozenset()


def describe(piece: Piece) -> str:
    """Return the name of a piece of kernel state, for messages."""
    match piece:
        case DesiredLink():
            return f"the interface {piece.name} (up, MTU {piece.mtu})"
        case InterfaceAddress():
            return f"the address {piece.own} of {piece.interface}"
        case Route():
            return f"the route to {piece.destination}" + f" in table {piece.table}" * (piece.table != MAIN_TABLE)
        case Rule():
            return f"the IPv{piece.source.version} routing rule {piece.priority}"
        case Sysctl():
            return f"the sysctl {piece.path.replace('/', '.')}={piece.value}"


def diff(desired: DesiredState, observed: ObservedState, history: History) -> list[Change]:
    """Return the changes that bring the kernel to the desired state, in order.

    Some changes become possible only after others, so apply them and call this again until the list is empty.
    """
    sysctls = desired_sysctls(desired, observed, history.sysctls)
    return [
        *(Change(Action.SET, each) for each in sysctls if observed.sysctls.get(each.path, each.value) != each.value),
        *(change for link in desired.links for change in _link_changes(link, observed, history)),
        *_route_changes(desired, observed, history),
        *_rule_changes(desired, observed, history),
    ]


def updated_history(desired: DesiredState, observed: ObservedState, history: History) -> History:
    """Return the updated record of the settings that Kairos has made in the kernel, after a reconciliation."""
    present = _by_slot(observed)
    wanted = {_slot(route): route for route in (*desired.routes, *_address_routes(desired, observed))}
    held = {slot for slot, route in wanted.items() if any(_is_own(each, route) for each in present.get(slot, ()))}
    return replace(
        history,
        links=frozenset(link.index for link in desired.links),
        routes=frozenset(held | (history.routes & wanted.keys())),
        rules=frozenset(desired.rules),
    )


def _has_ipv6(observed: ObservedState, interface: str) -> bool:
    return observed.sysctls.get(DISABLE_IPV6.format(interface or "lo")) == "0"  # IPv6 puts reject routes on lo


def _link_changes(link: DesiredLink, observed: ObservedState, history: History) -> Iterator[Change]:
    found = next((each for each in observed.interfaces if each.index == link.index), None)
    if found is None:
        return
    if (found.name, found.mtu, found.is_up) != (link.name, link.mtu, True):
        yield Change(Action.SET, link)
    present = [each.own for each in found.addresses]
    usable = (each for each in link.addresses if each.version == 4 or _has_ipv6(observed, link.name))
    missing = [each for each in usable if each not in present]
    for each in found.addresses:
        # A previous lease or a replacement goes. Elastic IPs, and addresses added next to ours, are not ours to delete.
        is_stale = link.index not in history.links or any(own.version == each.own.version for own in missing)
        if is_stale and each.own not in link.addresses and not each.is_lone and not each.own.is_link_local:
            yield Change(Action.DELETE, each)
    yield from (Change(Action.ADD, InterfaceAddress(link.name, each)) for each in missing)


def _address_routes(desired: DesiredState, observed: ObservedState) -> Iterator[Route]:
    """Yield the routes that the kernel adds with each address. `ip route flush` deletes them and keeps the address."""
    addresses = {link.index: link.addresses for link in desired.links}
    for link in (each for each in observed.interfaces if each.index in addresses and each.is_up):
        for own in (each.own for each in link.addresses if each.is_stable and each.own in addresses[link.index]):
            source, metric = (own.ip, 0) if own.version == 4 else (None, _IPV6_SUBNET_METRIC)
            route = Route(link.name, own.network, source=source, protocol=_KERNEL)
            if own.network.num_addresses > 1:
                yield replace(route, metric=metric)
            yield replace(route, destination=ip_network(own.ip), table=LOCAL_TABLE, kind=LOCAL)


def _usable_routes(desired: DesiredState, observed: ObservedState) -> Iterator[Route]:
    """Yield the desired routes that can be added now.

    If this machine does not have a route's source address, the route is yielded without a source address.
    """
    indexes = {link.name: link.index for link in desired.links}
    names = {"", *(each.name for each in observed.interfaces if indexes.get(each.name, each.index) == each.index)}
    sources = {address.own.ip for each in observed.interfaces for address in each.addresses if address.is_stable}
    for route in desired.routes:
        if route.interface in names and (route.destination.version == 4 or _has_ipv6(observed, route.interface)):
            yield route if route.source is None or route.source in sources else replace(route, source=None)


def _route_changes(desired: DesiredState, observed: ObservedState, history: History) -> Iterator[Change]:
    present = _by_slot(observed)
    wanted = set(map(_slot, desired.routes))
    for route in observed.routes:
        is_exclusive = route.table == MAIN_TABLE and route.interface in desired.exclusive
        is_ours = route.protocol == PROTOCOL and (is_exclusive or _slot(route) in history.routes)
        if (is_ours or route.protocol in desired.protocols) and _slot(route) not in wanted:
            yield Change(Action.DELETE, route)
    for route in (*_address_routes(desired, observed), *_usable_routes(desired, observed)):
        rivals = present.get(_slot(route), [])
        if any(_is_own(each, route) and _is_equivalent(each, route) for each in rivals):
            continue
        # A route that was there before ours is never overwritten, nor is the route of a connected network.
        was_replaced = _slot(route) in history.routes and all(each.protocol != _KERNEL for each in rivals)
        may_overwrite = rivals and (was_replaced or _is_own(rivals[0], route))
        yield Change(Action.SET if may_overwrite else Action.ADD, route)


def _rule_changes(desired: DesiredState, observed: ObservedState, history: History) -> Iterator[Change]:
    priorities = {rule.priority for rule in (*desired.rules, *history.rules)}
    stale = (rule for rule in observed.rules if rule.priority in priorities and rule not in desired.rules)
    yield from (Change(Action.DELETE, rule) for rule in stale)
    versions = (4, 6) if DISABLE_IPV6.format("default") in observed.sysctls else (4,)
    missing = (rule for rule in desired.rules if rule.source.version in versions and rule not in observed.rules)
    yield from (Change(Action.ADD, rule) for rule in missing)


def _slot(route: Route) -> _Slot:
    is_default = route.destination.version == 6 and route.metric == _IPV6_DEFAULT_METRIC  # the kernel's value for 0
    return route.table, route.destination, 0 if is_default else route.metric


def _by_slot(observed: ObservedState) -> dict[_Slot, list[Route]]:
    found: dict[_Slot, list[Route]] = {}
    for route in observed.routes:
        found.setdefault(_slot(route), []).append(route)
    return found


def _is_own(found: Route, wanted: Route) -> bool:
    return found.protocol == wanted.protocol and wanted.interface in ("", found.interface)


def _is_equivalent(found: Route, wanted: Route) -> bool:
    return (found.kind, found.gateway, found.source) == (wanted.kind, wanted.gateway, wanted.source)
