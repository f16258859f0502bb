"""Kairos next to other networks: VPNs, routed offices, policy routing, bridges of containers, and DHCP."""

from __future__ import annotations

import pytest

from kairos_testing.agents import Network, install_engine, launch, until
from kairos_testing.lab import Lab
from tests.system.doctor.test_doctor_advice import NO_VPN, configured, finding, findings, follow_advice

pytestmark = pytest.mark.system

TUNNEL = "ip tuntap add corp mode tun; ip link set corp up; ip address add 172.27.0.6/32 dev corp"
WG_QUICK = (
    "ip route add default dev corp table 51820; ip rule add not fwmark 51820 table 51820; "
    "ip rule add table main suppress_prefixlength 0"
)


@pytest.mark.remedy("ip rule")
async def test_doctor_reports_whether_an_overlapping_route_overrides_the_vpn_route(lab: Lab) -> None:
    machine = await lab.add("node-1")
    wide = "; ".join(f"ip route add {each} dev corp" for each in ("0.0.0.0/1", "128.0.0.0/1", "10.0.0.0/8"))
    await machine.run("sh", "-ec", f"{TUNNEL}; {wide}")
    agents = await launch([machine], Network.new(1), role="none")
    await until(agents, lambda seen: "attached" in seen[0]["milestones"], 60, "the VPN")
    found = await findings(machine)
    assert [each for each in found if each["verdict"] == "wrong"] == [], "role: none needs no k3s"
    assert "10.0.0.0/8 on corp" in (await finding(machine, "VPN addresses"))["message"]
    await machine.run("sh", "-ec", f"ip route flush dev corp; {WG_QUICK}")
    assert (await finding(machine, "VPN routes"))["verdict"] == "ok"
    await machine.run("sh", "-ec", "ip route add default dev corp table 52; ip rule add priority 5270 table 52")
    assert "corp (table 52)" in (await follow_advice(machine, "VPN routes", "ip rule add"))["message"]
    assert "kairos0" in (await machine.run("ip", "route", "get", "10.1.0.0")).stdout


@pytest.mark.parametrize(
    ("route", "verdict"),
    [
        ("10.1.0.0/24 via 192.168.77.254 metric 100", "wrong"),
        ("10.1.0.128/25 dev corp table 52", "wrong"),
        ("10.1.0.0/16 via 192.168.77.254", "note"),
    ],
)
async def test_doctor_reports_a_routed_network_that_overlaps_the_vpn_subnet(lab: Lab, route: str, verdict: str) -> None:
    machine = await configured(lab, Network.new(1).cloud_config())
    await machine.run("sh", "-ec", f"{TUNNEL}; ip route add {route}")
    found = await finding(machine, "VPN addresses")
    assert (found["verdict"], route.split(maxsplit=1)[0] in found["message"]) == (verdict, True)


async def test_doctor_recognizes_tunnels_and_container_bridges_with_any_interface_name(lab: Lab) -> None:
    machine = await configured(lab, Network.new(1).cloud_config())
    bridge = "ip link add apps up type bridge; ip address add 10.43.0.1/24 dev apps"
    uplink = (
        "ip link add docker9 up type bridge; ip link set eth0 master docker9; ip address flush dev eth0; "
        "ip address add 192.168.77.9/24 dev docker9; ip route add default via 192.168.77.254"
    )
    await machine.run("sh", "-ec", f"{TUNNEL}; {bridge}; {uplink}")
    assert (await finding(machine, "LAN"))["message"] == "192.168.77.9 on docker9"
    assert "10.43.0.0/24 of apps" in (await finding(machine, "addresses"))["message"]


async def test_without_the_vpn_a_master_follows_its_dhcp_address(lab: Lab) -> None:
    install_engine(lab)
    machine = await lab.add("node-1")
    agents = await launch([machine], Network.new(1), vpn=NO_VPN)
    await until(agents, lambda seen: seen[0]["me"]["engine"] == "ready", 60, "a cluster")
    renew = "ip -4 address flush dev eth0; ip address add {}/24 dev eth0; ip route add default via 192.168.77.254"
    await machine.run("sh", "-ec", renew.format("192.168.77.101"))
    await until(agents, lambda seen: seen[0]["me"]["address"] == "192.168.77.101", 60, "the new address")
    await machine.run(
        "sh", "-c", "until grep -q node-ip=192.168.77.101 /var/lib/kairos/engine_k3s/k3s.json; do sleep 0.2; done"
    )
    await agents[0].stop()
    await machine.run("sh", "-ec", renew.format("192.168.77.102"))
    assert "192.168.77.101" in (await finding(machine, "node IP"))["message"]
