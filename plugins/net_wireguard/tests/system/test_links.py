"""Tests interfaces, addresses and routes in a real kernel. A bridge replaces WireGuard, which most test machines lack.

WireGuard's own part is in `tests/vm/test_net_wireguard.py`.
"""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.system

BEGIN = """
import logging
from dataclasses import replace
from ipaddress import ip_address, ip_interface, ip_network
from kairos_core import NetworkError, netlink
from kairos_net_wireguard import interface
logging.disable()
interface.KIND = "bridge"
addresses = (ip_interface("10.1.0.2/24"), ip_interface("fd00::1/64"))
settings = interface.InterfaceSettings("kairos0", "kairos /state", bytes(32), (0,), 1420, addresses)
assert interface._create_if_missing(settings)
device, index = interface.Interface(settings), netlink.find_interface("kairos0").index
"""


def in_namespace(script: str) -> str:
    """Run a script in a new network namespace that has the interface kairos0. Any warning is treated as an error."""
    if os.geteuid() != 0:
        pytest.skip("network namespaces need root")
    command = ["unshare", "--net", sys.executable, "-W", "error", "-c", BEGIN + script]
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@pytest.mark.smoke("net_wireguard")
def test_the_interface_gets_exactly_the_desired_addresses_and_routes() -> None:
    output = in_namespace("""
for number in (2, 2, 3):
    device = interface.Interface(replace(settings, addresses=(ip_interface(f"10.1.0.{number}/24"), addresses[1])))
    device.configure(index)
assert device.is_up()
assert not interface.Interface(settings).is_up()
print([str(each.own.ip) for each in netlink.find_interface("kairos0").addresses if not each.own.is_link_local])
wanted = dict.fromkeys(map(ip_network, ("10.42.1.0/25", "fd01::/48", "10.1.0.0/24")))
for _ in range(2):
    print(device.set_routes(wanted))
print(device.set_routes(dict.fromkeys(map(ip_network, ("10.42.1.0/25",)))))
print([str(prefix.network_address) for prefix in netlink.owned_routes("kairos0")])
""")
    taken = "{IPv4Network('10.1.0.0/24'): 'this machine has another route there'}"
    assert output.splitlines() == ["['10.1.0.3', 'fd00::1']", taken, taken, "{}", "['10.42.1.0']"]


def test_routes_are_added_with_their_configured_source_address() -> None:
    output = in_namespace("""
device.configure(index)
netlink.add_address("kairos0", ip_interface("10.42.0.0/32"))
netlink.add_route(netlink.Route("kairos0", ip_network("10.42.1.0/24"), gateway=ip_address("10.1.0.3"), protocol=3))
for source in (None, ip_address("10.42.0.0"), ip_address("10.42.9.0")):  # the last is not on this machine
    print(device.set_routes({ip_network("10.42.1.0/25"): source}), *netlink.owned_routes("kairos0").values())
print(device.gateways())
""")
    gateways = "{IPv4Network('10.42.1.0/24'): IPv4Address('10.1.0.3')}"
    assert output.splitlines() == ["{} None", "{} 10.42.0.0", "{} None", gateways]


def test_only_the_agent_that_created_an_interface_reuses_or_deletes_it() -> None:
    output = in_namespace("""
print(not interface._create_if_missing(settings))
try:
    interface._create_if_missing(replace(settings, owner="kairos /other"))
except NetworkError as error:
    print(error)
for owner in ("kairos /other", "kairos /state"):
    interface.remove_interfaces(owner)
    print(netlink.find_interface("kairos0") is None)
""")
    advice = "Remove it with: ip link delete kairos0; or choose another name with p2p.vpn.interface."
    foreign = f"cannot create the tunnel 'kairos0': an interface with this name already exists. {advice}"
    assert output.splitlines() == ["True", foreign, "False", "True"]
