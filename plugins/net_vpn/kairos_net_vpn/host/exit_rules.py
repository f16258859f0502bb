"""Sends this machine's new connections through the tunnel, using policy routing. The main table is never changed.

    32750  the agent's sockets            main table: the tunnel must not carry itself
    32751  all                            main table without its default route: LAN, VPN, pods
    32752  IPv6 from a public address     main table
    32753  IPv6 of this machine           our table, whose default route is the tunnel
    32753  IPv4 with no source yet        our table, which gives it the VPN address as its source
    32754  IPv4 from the VPN address      our table
    32754  IPv6 of this machine           unreachable, if the tunnel has no IPv6

Connections that already use a LAN address keep their route, so the administrator's SSH session survives.
Sources: ip-rule(8), linux/fib_rules.h.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Address, ip_network

from kairos_core import netlink
from kairos_net_vpn.host.socket_marks import MARK
from kairos_sdk.kernel.state import DesiredState

TABLE = 7373
_PRIORITIES = range(32750, 32755)  # just before the main table, after the administrator's own rules
_LINK_ONLY = ip_network("169.254.0.0/16"), ip_network("224.0.0.0/3")  # often use the default route; never tunneled
_ANY = {4: ip_network("0.0.0.0/0"), 6: ip_network("::/0")}
_NO_IPV6 = netlink.Rule(_PRIORITIES[-1], _ANY[6], input_interface="lo", action=netlink.UNREACHABLE)


def desired_state(interface: str, address: IPv4Address, *, has_ipv6: bool) -> DesiredState:
    """Return the policy routing rules and routes for using an exit node."""
    routes = [netlink.Route("", prefix, table=TABLE, kind=netlink.THROW) for prefix in _LINK_ONLY]
    routes.append(netlink.Route(interface, _ANY[4], table=TABLE))
    if has_ipv6:
        routes.append(netlink.Route(interface, _ANY[6], table=TABLE))
    else:
        routes.append(netlink.Route("", _ANY[6], table=TABLE, kind=netlink.UNREACHABLE))
    return DesiredState(routes=tuple(routes), rules=tuple(_rules(address, has_ipv6)))


def remove() -> None:
    """Delete the exit node's policy routing rules and routes that a killed agent has left."""
    for priority in reversed(_PRIORITIES):
        for prefix in _ANY.values():
            with suppress(OSError):  # no IPv6, or no CAP_NET_ADMIN
                netlink.delete_rule(netlink.Rule(priority, prefix))
    with suppress(OSError):
        netlink.delete_rule(_NO_IPV6)
    for prefix in (*_ANY.values(), *_LINK_ONLY):
        with suppress(OSError):
            netlink.delete_route(netlink.Route("", prefix, table=TABLE))


def _rules(address: IPv4Address, has_ipv6: bool) -> Iterator[netlink.Rule]:
    agent, specific, public, unbound, bound = _PRIORITIES
    for prefix in _ANY.values():
        yield netlink.Rule(agent, prefix, table=netlink.MAIN_TABLE, mark=MARK)
        yield netlink.Rule(specific, prefix, table=netlink.MAIN_TABLE, suppress_prefix_length=0)
    if has_ipv6:  # otherwise the kernel would choose a public source for new connections too
        yield netlink.Rule(public, ip_network("2000::/3"), table=netlink.MAIN_TABLE)
    else:  # the kernel rejects the unreachable route if IPv6 is disabled on lo
        yield _NO_IPV6
    for priority, source in ((unbound, "::/0"), (bound, f"{address}/32"), (unbound, "0.0.0.0/32")):
        yield netlink.Rule(priority, ip_network(source), table=TABLE, input_interface="lo")
