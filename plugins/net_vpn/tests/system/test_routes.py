"""IPv6 in the tunnel, subnet routes and env.ROUTER, with real devices and kernel routes."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from kairos_core.crypto.identity import Identity

pytestmark = pytest.mark.system

SITE, SITE6 = "192.168.50.0/24", "2001:db8:50::/64"
HOST, HOST6 = "192.168.50.100", "2001:db8:50::100"
SERVE = """
import socket, sys
family = socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET
listener = socket.create_server((sys.argv[1], 7001), family=family)
peer, source = listener.accept()
data = bytearray()
while part := peer.recv(1 << 16):
    data += part
peer.sendall(f"{len(data)} from {source[0]}".encode())
"""
SEND = """
import socket, sys, time
for _ in range(50):
    try:
        peer = socket.create_connection((sys.argv[1], 7001), timeout=5)
        break
    except ConnectionRefusedError:
        time.sleep(0.1)
peer.sendall(bytes(1 << 20))
peer.shutdown(socket.SHUT_WR)
print(peer.recv(100).decode())
"""


class Site:
    """A subnet behind nodes: a switch and one host."""

    def __init__(self, lab: Any, run: Callable[..., str]) -> None:
        self.lab, self._run = lab, run
        self.namespace = f"{lab.prefix}-host"
        run("ip", "-n", lab.switch, "link", "add", "site", "type", "bridge")
        run("ip", "-n", lab.switch, "link", "set", "site", "up")
        run("ip", "netns", "add", self.namespace)
        self._plug(self.namespace, "host", 100)

    def join(self, machine: Any) -> None:
        """Give a machine a second interface, in the site."""
        self._plug(machine.namespace, f"s{machine.number}", machine.number)

    def leave_through(self, machine: Any) -> None:
        """Make a machine the host's gateway."""
        for family, gateway in (("-4", f"192.168.50.{machine.number}"), ("-6", f"2001:db8:50::{machine.number}")):
            self.run("ip", family, "route", "replace", "default", "via", gateway)

    def run(self, *command: str, check: bool = True) -> str:
        """Run a command on the host."""
        return self._run("ip", "netns", "exec", self.namespace, *command, check=check)

    def close(self) -> None:
        self._run("ip", "netns", "delete", self.namespace, check=False)

    def _plug(self, namespace: str, port: str, number: int) -> None:
        run = self._run
        run("ip", "-n", self.lab.switch, "link", "add", port, "type", "veth",
            "peer", "name", "site0", "netns", namespace)  # fmt: skip
        run("ip", "-n", self.lab.switch, "link", "set", port, "master", "site", "up")
        run("ip", "-n", namespace, "addr", "add", f"192.168.50.{number}/24", "dev", "site0")
        run("ip", "-n", namespace, "addr", "add", f"2001:db8:50::{number}/64", "dev", "site0", "nodad")
        run("ip", "-n", namespace, "link", "set", "site0", "up")


@pytest.fixture
def site(lab: Any, run: Any) -> Iterator[Site]:
    site = Site(lab, run)
    try:
        yield site
    finally:
        site.close()


def probes(machine: Any, address: str, *options: str) -> bool:
    return " 0% packet loss" in machine.run("ping", "-n", "-W1", "-c1", *options, address, check=False)


def ipv6_of(machine: Any) -> str:
    lines = machine.run("ip", "-6", "-o", "addr", "show", "dev", "kairos0").splitlines()
    (address,) = (line.split()[3].partition("/")[0] for line in lines)
    return str(address)


def routes_of(machine: Any) -> list[str]:
    shown = [machine.run("ip", family, "route", "show", "proto", "75") for family in ("-4", "-6")]
    return [line.split()[0] for text in shown for line in text.splitlines()]


# -- IPv6


def test_pings_and_tcp_work_between_nodes_over_ipv6(three: Any, start: Any) -> None:
    alice, bob, carol = three
    addresses = [ipv6_of(machine) for machine in three]
    assert len({address.rpartition(":a01:")[0] for address in addresses}) == 1
    for machine in three:
        for address in addresses:
            assert not alice.lab.ping(machine.namespace, address).lost()
            assert not alice.lab.ping(machine.namespace, "-s1372", "-Mdo", address).lost()  # + 48 = 1420, the whole MTU
    server = start(bob, SERVE, addresses[1])
    assert alice.python(SEND, addresses[1]) == f"{1 << 20} from {addresses[0]}\n"
    assert server.wait(10) == 0
    assert not [name for name in carol.status["drops"] if "mismatch" in name or "not_ours" in name]


def test_a_forged_ipv6_source_is_dropped_and_counted(three: Any, wait: Any) -> None:
    eve, bob, _ = three
    prefix = ipv6_of(bob).rpartition(":a01:")[0]
    eve.run("ip", "addr", "add", f"{prefix}:a01:4d/128", "dev", "lo")
    probes(eve, ipv6_of(bob), "-c3", "-i0.2", "-I", f"{prefix}:a01:4d")
    wait(lambda: bob.drops("vpn_source_mismatch") == 3, 5, lambda: f"three packets dropped ({bob.status})")


@pytest.mark.parametrize("how", ["by a setting", "by the kernel"])
def test_a_node_without_ipv6_is_still_reachable_by_ipv4(lab: Any, how: str) -> None:
    alice, bob = lab.add(), lab.add()
    if how == "by the kernel":
        alice.run("sysctl", "-qw", "net.ipv6.conf.default.disable_ipv6=1")
    alice.start(**({"ipv6": False} if how == "by a setting" else {}))
    bob.start()
    bob.reaches(alice)
    assert "inet6" not in alice.run("ip", "addr", "show", "dev", "kairos0")
    assert alice.entry["ipv6"] is False
    assert not probes(bob, ipv6_of(bob).replace(":a01:2", ":a01:1"))
    assert ("cannot enable IPv6" in alice.log.read_text()) == (how == "by the kernel")


# -- subnet routes


def test_traffic_flows_in_both_directions_to_a_host_behind_a_node(lab: Any, site: Any, wait: Any, start: Any) -> None:
    alice, bob = lab.add(), lab.add()
    site.join(bob)
    site.leave_through(bob)
    bob.run("sysctl", "-qw", "net.ipv4.ip_forward=0")
    bob.start(routes=[SITE], forward=True)
    alice.start(accept_routes=["192.168.0.0/16"])
    wait(lambda: probes(alice, HOST), 5, "the host answers")
    assert routes_of(alice) == [SITE]
    server = start(site, SERVE, HOST)
    assert alice.python(SEND, HOST) == f"{1 << 20} from {alice.address}\n"
    assert server.wait(10) == 0
    assert not lab.ping(site.namespace, alice.address).lost()
    server = start(alice, SERVE, alice.address)
    assert site.run(sys.executable, "-c", SEND, alice.address) == f"{1 << 20} from {HOST}\n"  # its MTU is 1500
    assert server.wait(10) == 0
    alice.stop()
    assert routes_of(alice) == []


def test_a_subnet_route_is_rejected_unless_accept_routes_allows_it(lab: Any, site: Any, wait: Any) -> None:
    alice, bob = lab.add(), lab.add()
    site.join(bob)
    site.leave_through(bob)
    bob.start(routes=[SITE], forward=True)
    alice.start()
    alice.reaches(bob)
    assert routes_of(alice) == []
    assert not probes(alice, HOST)
    wait(lambda: "accept_routes does not allow it" in alice.log.read_text(), 5, "the log line")
    assert not probes(site, alice.address, "-c2", "-i0.2")
    wait(lambda: alice.drops("vpn_source_mismatch") == 2, 5, lambda: f"its pings are dropped ({alice.status})")


def test_a_directly_connected_subnet_is_not_routed_into_the_tunnel(lab: Any, site: Any, wait: Any) -> None:
    alice, bob = lab.add(), lab.add()
    site.join(alice)
    site.join(bob)
    bob.start(routes=[SITE], forward=True)
    alice.start(accept_routes="all")
    alice.reaches(bob)
    wait(lambda: "a network of this machine (site0)" in alice.log.read_text(), 5, "the log line")
    assert routes_of(alice) == []


def test_a_node_that_advertises_routes_warns_if_ip_forwarding_is_off(lab: Any) -> None:
    bob = lab.add()
    bob.run("sysctl", "-qw", "net.ipv4.ip_forward=0")
    bob.start(routes=[SITE])
    assert "Set p2p.vpn.forward: true" in bob.log.read_text()
    assert bob.run("sysctl", "-n", "net.ipv4.ip_forward") == "0\n"


def test_a_subnet_route_fails_over_to_another_router(lab: Any, site: Any, wait: Any) -> None:
    alice, *routers = machines = [lab.add() for _ in range(3)]
    first, second = sorted(routers, key=lambda machine: Identity(bytes([machine.number]) * 32).peer_id)
    for machine in routers:
        site.join(machine)
        machine.start(routes=[SITE], forward=True)
    site.leave_through(second)  # so replies return through the other node
    alice.start(accept_routes="all")
    wait(lambda: probes(alice, HOST), 5, "the host answers")
    wait(lambda: f"through peer {Identity(bytes([first.number]) * 32).peer_id}" in alice.log.read_text(), 5, "lowest")
    first.cut_power()
    (lab.directory / f"{first.number}.dead").touch()
    wait(lambda: probes(alice, HOST), 5, "the host answers again")
    assert routes_of(alice) == [SITE]
    second.stop()  # a clean shutdown withdraws the route; the dead node could not
    wait(
        lambda: f"through peer {Identity(bytes([first.number]) * 32).peer_id}" in alice.log.read_text()[-300:],
        5,
        "back",
    )
    assert routes_of(alice) == [SITE]  # dropping is safer than leaking to the LAN
    assert len(machines) == 3


def test_subnet_routes_survive_a_data_plane_restart(lab: Any, site: Any, wait: Any) -> None:
    alice, bob = lab.add(), lab.add()
    site.join(bob)
    site.leave_through(bob)
    bob.start(routes=[SITE], forward=True)
    alice.start(accept_routes="all")
    wait(lambda: probes(alice, HOST), 5, "the host answers")
    pid = alice.status["pid"]
    os.kill(pid, signal.SIGKILL)
    assert routes_of(alice) == [SITE]
    wait(lambda: alice.status["pid"] not in (pid, None), 5, "a new process")
    wait(lambda: probes(alice, HOST), 5, "the host answers again")
    alice.run("ip", "link", "del", "kairos0")
    wait(lambda: routes_of(alice) == [SITE], 5, "the route is back")
    wait(lambda: probes(alice, HOST), 5, "and the host answers")
    alice.run("ip", "route", "del", SITE)
    wait(lambda: routes_of(alice) == [SITE], 5, "and again")


def test_routes_and_their_traffic_survive_an_agent_restart(lab: Any, site: Any, wait: Any) -> None:
    alice, bob = lab.add(), lab.add()
    site.join(bob)
    site.leave_through(bob)
    bob.start(routes=[SITE], forward=True)
    alice.start(accept_routes="all")
    wait(lambda: probes(alice, HOST), 5, "the way to the host")
    pings = lab.ping(alice.namespace, HOST, count=80, interval=0.05)
    for machine, settings in ((alice, {"accept_routes": "all"}), (bob, {"routes": [SITE], "forward": True})):
        pid = machine.status["pid"]
        machine.kill()
        assert routes_of(alice) == [SITE]
        machine.start(**settings)
        assert machine.status["pid"] == pid
    assert pings.lost() <= 1
    assert routes_of(alice) == [SITE]
    assert "another route there" not in alice.log.read_text()


def test_a_route_added_by_another_process_is_not_changed(lab: Any, site: Any, wait: Any) -> None:
    alice, bob = lab.add(), lab.add()
    site.join(bob)
    alice.run("ip", "route", "add", SITE, "via", bob.underlay)
    bob.start(routes=[SITE], forward=True)
    alice.start(accept_routes="all")
    wait(lambda: "another route there" in alice.log.read_text(), 5, "the log line")
    assert routes_of(alice) == []
    alice.stop()
    assert bob.underlay in alice.run("ip", "route", "show", SITE)


def test_a_host_behind_a_node_is_also_reachable_by_ipv6(lab: Any, site: Any, wait: Any, start: Any) -> None:
    alice, bob = lab.add(), lab.add()
    site.join(bob)
    site.leave_through(bob)
    bob.start(routes=[SITE6], forward=True)
    alice.start(accept_routes=["2001:db8::/32"])
    wait(lambda: probes(alice, HOST6), 5, "the host answers")
    assert routes_of(alice) == [SITE6]
    for server, client, address in ((site, alice, HOST6), (alice, site, ipv6_of(alice))):
        serving = start(server, SERVE, address)
        source = ipv6_of(alice) if client is alice else HOST6
        assert client.run(sys.executable, "-c", SEND, address) == f"{1 << 20} from {source}\n"
        assert serving.wait(10) == 0
    bob.stop()
    wait(lambda: routes_of(alice) == [], 5, "the stopped node's routes are removed")


# -- the router


def test_packets_without_a_specific_route_go_to_the_configured_router_node(lab: Any, site: Any, wait: Any) -> None:
    alice, bob, carol = (lab.add() for _ in range(3))
    site.join(bob)
    site.leave_through(bob)
    bob.start(routes=["0.0.0.0/0"], forward=True)
    carol.start(accept_routes="all")
    alice.start(env={"ADDRESS": alice.address, "ROUTER": bob.address})
    alice.reaches(bob)
    alice.run("ip", "route", "add", "192.168.0.0/16", "dev", "kairos0")
    carol.run("ip", "route", "add", "192.168.0.0/16", "dev", "kairos0")
    wait(lambda: probes(alice, HOST), 5, "the host answers")
    assert alice.pings(carol)
    assert not probes(carol, HOST)  # carol has no env.ROUTER, so it accepts no default route
    wait(lambda: carol.drops("vpn_no_route") >= 1, 5, "counted")


def test_a_node_that_advertises_no_default_route_is_not_used_as_router(lab: Any, wait: Any) -> None:
    alice, bob = lab.add(), lab.add()
    bob.start()
    alice.start(env={"ADDRESS": alice.address, "ROUTER": bob.address})
    alice.reaches(bob)
    wait(lambda: "does not advertise 0.0.0.0/0" in alice.log.read_text(), 5, "the log line")
    alice.run("ip", "route", "add", "192.168.0.0/16", "dev", "kairos0")
    assert not probes(alice, HOST)


def test_a_route_that_sends_vpn_datagrams_into_the_tunnel_causes_no_loop(lab: Any, wait: Any) -> None:
    alice, bob = lab.add(), lab.add()
    bob.start(routes=["0.0.0.0/0"], forward=True)
    alice.start(env={"ADDRESS": alice.address, "ROUTER": bob.address})
    alice.reaches(bob)
    alice.run("ip", "route", "add", f"{bob.underlay}/32", "dev", "kairos0")  # an administrator's mistake
    before = alice.drops("vpn_no_route")
    assert not alice.probes(bob)
    wait(lambda: alice.drops("vpn_no_route") > before, 5, "counted")
    assert alice.drops("vpn_no_route") - before < 50
    alice.run("ip", "route", "del", f"{bob.underlay}/32")
    alice.reaches(bob)
