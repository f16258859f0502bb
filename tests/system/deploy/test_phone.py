"""A WireGuard guest connects to a cluster that `kairos deploy` made behind a real firewall."""

from __future__ import annotations

import json
import re
import sys

import pytest

from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Machine
from tests.system.deploy.test_first_hour import problems, sh
from tests.system.doctor.test_doctor_firewalls import BEHIND
from tests.system.host_firewalls import FIREWALLD, UFW, install_firewalls
from tests.system.vpn.test_wireguard_guests import join

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1500)]

WITH_UFW = f"{UFW}ufw allow 22/tcp"
WITH_FIREWALLD = FIREWALLD.replace("dbus-daemon", "[ -S /run/dbus/system_bus_socket ] || dbus-daemon")

# What Kubernetes does for a host port. The packets then pass the firewall's forward chain, not its input chain.
HOST_PORT = """
sysctl -qw net.ipv4.ip_forward=1
nft 'add table ip ports; add chain ip ports in { type nat hook prerouting priority -100; }
add rule ip ports in fib daddr type local tcp dport 80 dnat to 10.42.9.2:8080'
"""
HOLD_PORT = """
import signal, socket
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("", 7376))
signal.pause()
"""
ADD_PHONE = "kairos vpn peer add phone --generate-key --keepalive 25 --via one"


async def add_node(site, name: str, firewall: str) -> Machine:
    machine = await site.add(name)
    await install_firewalls(machine)
    await sh(machine, firewall)
    machine.path("/etc/resolv.conf").write_text("nameserver 127.0.0.9\n")  # a node needs one to serve guests
    return machine


async def start_pod(node: Machine) -> None:
    await sh(node, BEHIND.format(name="pod", link="cni0", subnet="10.42.9") + HOST_PORT)
    node.path("/run/www").mkdir()
    node.path("/run/www/index.html").write_text(f"the pod on {node.name}")
    await node.inside("pod").start(sys.executable, "-m", "http.server", "--directory", "/run/www", "8080")


async def test_a_guest_resolves_names_and_reaches_pods_behind_ufw_and_firewalld(site):
    nodes = [await add_node(site, "one", WITH_UFW), await add_node(site, "two", WITH_FIREWALLD)]
    site.publish_fake_k3s()
    await site.sh("kairos deploy one two --open-firewall")
    for node in nodes:
        await start_pod(node)

    added = await site.sh(ADD_PHONE)

    print(added.stderr)
    [warning] = added.stderr.splitlines()
    assert "Turn the tunnel off when you leave" in warning
    assert sorted(re.findall("Endpoint = (.*)", added.stdout)) == sorted(f"{each.ipv4}:7376" for each in nodes)
    phone = await site.lab.add("phone")
    await join(phone, added.stdout)
    for node in nodes:
        command = ("curl", "-sSf", "--noproxy", "*", "--max-time", "5", f"http://{node.name}.kairos")
        page = await eventually(lambda command=command: phone.run(*command), 60)
        assert page.stdout == f"the pod on {node.name}"


async def test_the_advice_for_a_random_or_taken_port_lets_a_guest_connect(site):
    one = await add_node(site, "one", WITH_UFW)
    site.publish_fake_k3s()
    await one.start(sys.executable, "-c", HOLD_PORT)
    problem = (await problems(site, "one"))["one"]
    await sh(one, re.search("another port, run there as root: (.*?yaml)", problem)[1])
    assert "7377" in (await problems(site, "one"))["one"]
    await sh(one, "sed -i s/7377/0/ /etc/kairos/kairos_port.yaml")  # as in a cluster of an older Kairos
    await site.sh("kairos deploy one --open-firewall")

    added = await site.sh(ADD_PHONE)

    print(added.stderr)
    port = re.search(r"Endpoint = .*:(\d+)", added.stdout)[1]
    assert f"whose firewall blocks the VPN's UDP port: {port} on one" in added.stderr
    phone = await site.lab.add("phone")
    await join(phone, added.stdout)
    server = re.search(r"DNS = (\S+)", added.stdout)[1]
    assert (await phone.run("ping", "-c1", "-W2", server, check=False)).code

    async def finding() -> dict[str, str]:
        found = json.loads((await site.sh("kairos doctor --all --json", check=False)).stdout)["one"]
        return next(each for each in found if each["check"] == "VPN guest port")

    blocked = await finding()
    print(blocked)
    assert "random without p2p.vpn.port" in blocked["message"]
    await sh(one, blocked["remedy"])
    await eventually(lambda: phone.run("ping", "-c1", "-W2", "one.kairos"), 60)
    await site.sh(ADD_PHONE.replace("phone", "tablet"))  # the port is checked only for a guest that is not connected
    assert (await finding())["verdict"] == "ok"
    await one.run("systemctl", "restart", "kairos", timeout=120)
    await eventually(lambda: phone.run("ping", "-c1", "-W2", "one.kairos"), 60)
