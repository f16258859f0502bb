"""Reads and writes sysctls, and derives those that forwarding and loose reverse path filters need.

Source: Documentation/networking/ip-sysctl.rst.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from fnmatch import fnmatchcase
from pathlib import Path

from kairos_core.host.netlink import MAIN_TABLE
from kairos_sdk.kernel.state import DesiredState, ObservedState, Sysctl

FORWARDING = {4: "net/ipv4/ip_forward", 6: "net/ipv6/conf/all/forwarding"}
DISABLE_IPV6 = "net/ipv6/conf/{}/disable_ipv6"
RP_FILTER = "net/ipv4/conf/{}/rp_filter"
_ACCEPT_RA = "net/ipv6/conf/{}/accept_ra"
_FORWARDS = "net/ipv4/conf/{}/forwarding"

# Values of rp_filter, the reverse path filter.
_STRICT = "1"
_LOOSE = "2"

_ADVERTISED = 9  # RTPROT_RA


def read_sysctl(path: str, root: Path | str = "") -> str | None:
    """Return the value of the sysctl at a path below /proc/sys, or None if the kernel lacks it."""
    try:
        with open(f"{root}/proc/sys/{path}", "rb", buffering=0) as file:
            return file.read().decode().strip()
    except OSError:
        return None


def write_sysctl(sysctl: Sysctl) -> None:
    """Set a sysctl. Raises OSError, for example in a container, where /proc/sys is read-only."""
    with open(f"/proc/sys/{sysctl.path}", "wb", buffering=0) as file:
        file.write(sysctl.value.encode())


def has_ipv6(root: Path = Path("/")) -> bool:
    """Return True if a new interface can have an IPv6 address."""
    return read_sysctl(DISABLE_IPV6.format("default"), root) == "0"


def is_loose(desired: DesiredState, interface: str) -> bool:
    """Return True if an interface must not have a strict reverse path filter."""
    return any(fnmatchcase(interface, pattern) for pattern in desired.loose)


def relevant_paths(desired: DesiredState, observed: ObservedState) -> Iterator[str]:
    """Yield the sysctls that must be read to compare the kernel with a desired state."""
    yield from desired.sysctls
    used = {"default", "lo", *(link.name for link in desired.links), *(route.interface for route in desired.routes)}
    yield from map(DISABLE_IPV6.format, used - {""})
    if desired.loose:
        yield from map(RP_FILTER.format, ("all", *_loose_interfaces(desired, observed)))
    if desired.forwarded:
        yield from FORWARDING.values()
        yield from map(_FORWARDS.format, _forwarding_interfaces(desired, observed))
        yield from map(_ACCEPT_RA.format, {*observed.lan, *_advertised_interfaces(observed)})


def desired_sysctls(desired: DesiredState, observed: ObservedState, written: Container[str]) -> Iterator[Sysctl]:
    """Yield the desired sysctls in the order of writing. `written` has the paths that Kairos has set before."""
    values = observed.sysctls
    versions = {prefix.version for prefix in desired.forwarded}
    yield from (Sysctl(*each) for each in desired.sysctls.items())
    if values.get(DISABLE_IPV6.format("default")) == "0":  # otherwise the administrator has disabled IPv6
        with_ipv6 = (link for link in desired.links if any(each.version == 6 for each in link.addresses))
        yield from (Sysctl(DISABLE_IPV6.format(link.name), "0") for link in with_ipv6)
    for path in map(RP_FILTER.format, _loose_interfaces(desired, observed)):
        if max(values.get(path, ""), values.get(RP_FILTER.format("all"), "")) == _STRICT:  # the larger value applies
            yield Sysctl(path, _LOOSE)
    if 4 in versions:
        yield Sysctl(FORWARDING[4], "1")
        yield from (Sysctl(_FORWARDS.format(name), "1") for name in _forwarding_interfaces(desired, observed))
    if 6 in versions:
        # With forwarding, accept_ra=1 drops the advertised default route, and 2 keeps it. A machine that already was a
        # router ignores advertisements on purpose.
        was_host = values.get(FORWARDING[6]) == "0" or FORWARDING[6] in written
        listening = {*_advertised_interfaces(observed), *(observed.lan if was_host else ())}
        yield from (Sysctl(path, "2") for path in map(_ACCEPT_RA.format, sorted(listening)) if values.get(path) == "1")
        yield Sysctl(FORWARDING[6], "1")


def _loose_interfaces(desired: DesiredState, observed: ObservedState) -> list[str]:
    return [each.name for each in observed.interfaces if is_loose(desired, each.name)]


def _advertised_interfaces(observed: ObservedState) -> set[str]:
    return {route.interface for route in observed.routes if route.protocol == _ADVERTISED}


def _forwarding_interfaces(desired: DesiredState, observed: ObservedState) -> list[str]:
    """Return the interfaces that need IPv4 forwarding: Kairos' own, and those that lead to forwarded networks."""
    names = {link.name for link in desired.links}
    routes = [each for each in observed.routes if each.table == MAIN_TABLE and each.destination.version == 4]
    for network in (each for each in desired.forwarded if each.version == 4):
        covering = [r for r in routes if r.destination.prefixlen <= network.prefixlen and network[0] in r.destination]
        if best := max(covering, key=lambda route: (route.destination.prefixlen, -route.metric), default=None):
            names.add(best.interface)
    return sorted(names - {""})
