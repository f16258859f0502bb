"""Chooses a VPN address pool for a new network that is unlikely to overlap any other network."""

from __future__ import annotations

import secrets
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv4Network

from kairos_core.cluster.addresses.address_pool import pool_for
from kairos_core.host import netlink
from kairos_core.net.prefixes import Prefix, is_almost_default

_RARELY_USED = (("10.72.0.0/13", "10.80.0.0/13", "10.112.0.0/12"), ("172.16.128.0/17",), ("198.19.0.0/16",))
"""The ranges for new pools, best first. They are clear of the default pod and Service networks of all engines, of
Docker's and Podman's networks, of CGNAT (100.64.0.0/10), and of Google Cloud's 10.128.0.0/9."""


def random_pool(nodes: int = 1, avoid: Iterable[Prefix] | None = None) -> IPv4Network:
    """Return a random VPN address pool that overlaps no route in `avoid` (default: this machine's routes).

    Default routes do not count. If the routes cover every candidate, the pool overlaps only the widest of them.
    """
    routes = local_routes() if avoid is None else avoid
    taken = [each for each in routes if each.version == 4 and not is_almost_default(each)]
    length = pool_for(nodes).prefixlen

    def longest_overlap(pool: IPv4Network) -> int:
        return max((each.prefixlen for each in taken if each.overlaps(pool)), default=0)

    candidates: list[IPv4Network] = []
    for ranges in _RARELY_USED:
        pools = [pool for each in ranges for pool in IPv4Network(each).subnets(new_prefix=length)]
        secrets.SystemRandom().shuffle(pools)
        candidates += pools
    return next((pool for pool in candidates if not longest_overlap(pool)), None) or min(
        candidates, key=longest_overlap
    )


def local_routes() -> list[Prefix]:
    """Return the destinations of this machine's routes."""
    with suppress(OSError, AttributeError):  # only Linux has netlink
        return [route.destination for route in netlink.all_routes()]
    return []
