"""Finding the router in a real kernel's tables, and what members conclude from it."""

from unittest.mock import Mock

import pytest

from kairos_core import Member, PeerId
from kairos_core.host import netlink_requests
from kairos_core.host.router import READ_AGAIN, Router
from tests.host.test_netlink import ip, namespace  # noqa: F401 - a fixture

OLD = "02:00:00:00:00:01"
NEW = "02:00:00:00:00:02"


def mac_after(router, *commands, now=0.0):
    ip(*commands)
    router.update(now)
    return router.mac


@pytest.mark.system
@pytest.mark.usefixtures("namespace")
def test_a_router_is_remembered_while_it_is_silent_and_forgotten_with_its_route():
    router = Router()
    assert mac_after(router, "route add default via 192.0.2.9", f"neighbour add 192.0.2.8 lladdr {NEW} dev eth0") == ""
    assert mac_after(router, f"neighbour add 192.0.2.9 lladdr {OLD} dev eth0") == OLD
    assert mac_after(router, "neighbour delete 192.0.2.9 dev eth0", now=READ_AGAIN) == OLD
    assert mac_after(router, f"neighbour replace 192.0.2.9 lladdr {NEW} dev eth0", now=2 * READ_AGAIN) == NEW
    assert mac_after(router, "route replace default dev eth0") == ""


@pytest.mark.system
@pytest.mark.usefixtures("namespace")
def test_the_router_of_ipv6_counts_only_without_one_for_ipv4():
    router = Router()
    ip(f"neighbour add fe80::1 lladdr {OLD} dev eth0", f"neighbour add 192.0.2.9 lladdr {NEW} dev eth0")
    assert mac_after(router, "route add ::/0 via fe80::1 dev eth0") == OLD
    assert mac_after(router, "route add default via 192.0.2.9") == NEW


def test_a_system_without_netlink_has_no_router_and_needs_no_pyroute2(monkeypatch):
    monkeypatch.setattr(netlink_requests, "netlink_socket", Mock(side_effect=OSError("no netlink")))
    monkeypatch.setattr(netlink_requests, "_encode_dump", Mock(side_effect=ModuleNotFoundError("fcntl")))
    netlink_requests.forget_reads()
    router = Router()
    router.update(0.0)
    assert router.mac == ""


@pytest.mark.parametrize(
    ("sites", "routers", "is_near"),
    [
        (("", ""), ("a", "a"), True),
        (("", ""), ("a", "b"), False),
        (("", ""), ("a", ""), True),
        (("home", "home"), ("a", "b"), True),
        (("home", "shop"), ("a", "a"), False),
        (("home", ""), ("a", "a"), False),
    ],
)
def test_routers_separate_only_members_without_a_site(sites, routers, is_near):
    one, other = (Member(PeerId(bytes([n]) * 32), site=sites[n], router=routers[n]) for n in (0, 1))
    assert one.is_near(other) == other.is_near(one) == is_near
