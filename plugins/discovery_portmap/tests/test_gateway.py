import subprocess
import sys
from ipaddress import IPv4Address

import pytest
from kairos_discovery_portmap.gateway import is_private, objection

LAN = "ip link add eth0 type veth peer name eth1; ip addr add 192.168.1.2/16 dev eth0; ip link set eth0 up"


@pytest.mark.system
@pytest.mark.parametrize(
    ("routes", "expected"),
    [
        ([], ""),
        (["default dev eth0"], ""),
        (
            [
                "10.0.0.0/8 via 192.168.9.9 metric 10",
                "default via 192.168.2.1 metric 600",
                "default via 192.168.1.1 metric 100",
                "default dev eth0",
            ],
            "192.168.1.1",
        ),
    ],
)
def test_the_gateway_comes_from_the_default_route_with_the_lowest_metric(routes, expected):
    setup = "; ".join([LAN, *(f"ip route add {route}" for route in routes)])
    code = "from kairos_discovery_portmap.gateway import find_gateway; print(find_gateway().address)"
    command = ["unshare", "--map-root-user", "--net", "sh", "-ec", f'{setup}; "$0" -c "$1"', sys.executable, code]
    assert subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip() == expected


@pytest.mark.parametrize(
    ("gateway", "own", "reason"),
    [
        ("192.168.1.1", ["127.0.0.1", "192.168.1.2"], ""),
        ("100.64.0.1", ["100.64.3.2"], ""),
        ("", ["192.168.1.2"], "no default gateway"),
        ("8.8.4.4", ["192.168.1.2"], "not a private address"),
        ("10.0.0.1", ["10.0.0.2", "8.8.8.8"], "public address 8.8.8.8"),
    ],
)
def test_port_mappings_are_requested_only_inside_a_private_network(gateway, own, reason):
    found = objection(gateway, map(IPv4Address, own))
    assert reason in found
    assert bool(reason) is bool(found)


def test_only_private_ipv4_addresses_count_as_private():
    assert [host for host in ("172.31.0.1", "172.32.0.1", "fd00::1", "") if is_private(host)] == ["172.31.0.1"]
