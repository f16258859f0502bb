"""Interfaces, addresses and routes in a real kernel, on a bridge: most kernels of test machines have no WireGuard.

WireGuard's own part is in `tests/vm/test_net_wireguard.py`.
"""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.system

BEGIN = """
from dataclasses import replace
from ipaddress import ip_address, ip_interface, ip_network
from pyroute2 import IPRoute
from kairos_core import NetworkError
from kairos_net_wireguard import interface
from kairos_net_wireguard.links import find_link, routes_of, set_addresses
interface.KIND = "bridge"
addresses = (ip_interface("10.1.0.2/24"), ip_interface("fd00::1/64"))
settings = interface.InterfaceSettings("kairos0", "kairos /state", bytes(32), (0,), 1420, addresses)
with IPRoute() as links:
    index = interface._create(links, settings)
"""


def in_namespace(script: str) -> str:
    """Run a script with the interface kairos0 in a network namespace of its own; any warning is an error."""
    if os.geteuid() != 0:
        pytest.skip("network namespaces need root")
    command = ["unshare", "--net", sys.executable, "-W", "error", "-c", BEGIN + script]
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def test_addresses_and_routes_become_those_that_are_wanted_and_stay_so() -> None:
    said = in_namespace("""
    for number in (2, 2, 3):
        set_addresses(links, index, (ip_interface(f"10.1.0.{number}/24"), addresses[1]))
    print(sorted(message.get_attr("IFA_ADDRESS") for message in links.get_addr(index=index)))
    links.link("set", index=index, state="up")
device = interface.Interface(settings)
wanted = dict.fromkeys(map(ip_network, ("10.42.1.0/25", "fd01::/48", "10.1.0.0/24")))
for _ in range(2):
    print(device.set_routes(wanted))
print(device.set_routes(dict.fromkeys(map(ip_network, ("10.42.1.0/25",)))))
with IPRoute() as links:
    print([route.get_attr("RTA_DST") for route in links.get_routes(family=2, oif=index) if route["proto"] == 75])
""")
    taken = "{IPv4Network('10.1.0.0/24'): 'this machine has another route there'}"
    assert said.splitlines() == ["['10.1.0.3', 'fd00::1']", taken, taken, "{}", "['10.42.1.0']"]


def test_routes_get_their_source_address_and_the_gateways_of_other_routes_are_read() -> None:
    said = in_namespace("""
    set_addresses(links, index, (addresses[0], ip_interface("10.42.0.0/32")))
    links.link("set", index=index, state="up")
    links.route("add", dst="10.42.1.0/24", gateway="10.1.0.3", oif=index)
    device = interface.Interface(settings)
    for source in (None, ip_address("10.42.0.0"), ip_address("10.42.9.0")):  # the last is not on this machine
        print(device.set_routes({ip_network("10.42.1.0/25"): source}), *dict(routes_of(links, index)).values())
print(device.gateways())
""")
    gateways = "{IPv4Network('10.42.1.0/24'): IPv4Address('10.1.0.3')}"
    assert said.splitlines() == ["{} None", "{} 10.42.0.0", "{} None", gateways]


def test_only_the_agent_that_made_an_interface_takes_it_over_or_deletes_it() -> None:
    said = in_namespace("""
    print(interface._find(links, settings) == index)
    try:
        interface._find(links, replace(settings, owner="kairos /other"))
    except NetworkError as error:
        print(error)
    for owner in ("kairos /other", "kairos /state"):
        interface.remove_interfaces(owner)
        print(find_link(links, "kairos0") is None)
""")
    advice = "Remove it with: ip link delete kairos0; or choose another name with p2p.vpn.interface."
    foreign = f"cannot create the tunnel 'kairos0': another program has an interface of this name. {advice}"
    assert said.splitlines() == ["True", foreign, "False", "True"]
