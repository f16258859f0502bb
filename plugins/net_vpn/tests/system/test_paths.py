"""Relaying through a third node, and path MTU discovery on underlays of any MTU."""

from __future__ import annotations

import subprocess
import sys
import time
from typing import Any

import pytest

pytestmark = pytest.mark.system

SERVE = """
import socket, sys
listener = socket.create_server((sys.argv[1], 7001))
print("ready", flush=True)
while True:
    peer, _ = listener.accept()
    size = 0
    while part := peer.recv(1 << 16):
        size += len(part)
    peer.sendall(str(size).encode())
    peer.close()
"""
SEND = """
import socket, sys, time
began = time.monotonic()
peer = socket.create_connection((sys.argv[1], 7001), timeout=10)
peer.sendall(bytes(int(sys.argv[2])))
peer.shutdown(socket.SHUT_WR)
print(peer.recv(100).decode(), time.monotonic() - began)
"""
SIZE = 4 << 20


def forbid(run: Any, one: Any, other: Any) -> None:
    """Block all traffic between two machines."""
    rules = f"""
    table ip wall {{
        chain input {{ type filter hook input priority 0; ip saddr {other.underlay} drop; }}
        chain output {{ type filter hook output priority 0; ip daddr {other.underlay} drop; }}
    }}"""
    run("ip", "netns", "exec", one.namespace, "nft", rules)


def permit(run: Any, one: Any) -> None:
    run("ip", "netns", "exec", one.namespace, "nft", "delete table ip wall")


def transfer(one: Any, other: Any) -> float:
    """Check that all of a TCP stream arrives at another machine; return the seconds that the stream took."""
    command = ["ip", "netns", "exec", other.namespace, sys.executable, "-c", SERVE, other.address]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert server.stdout is not None
            assert server.stdout.readline() == "ready\n"
            size, seconds = one.python(SEND, other.address, str(SIZE)).split()
            assert int(size) == SIZE
            return float(seconds)
        finally:
            server.kill()


def test_relayed_nodes_switch_to_the_direct_path_when_the_firewall_opens(lab: Any, run: Any, wait: Any) -> None:
    alice, bob, carol = (lab.add() for _ in range(3))
    for one, other in ((alice, bob), (bob, alice)):
        forbid(run, one, other)
    for machine in (alice, bob, carol):
        machine.start()
    alice.reaches(bob, 10)
    for one, other in ((alice, bob), (bob, alice)):
        wait(lambda one=one, other=other: one.way_to(other).get("path") == f"relay {carol.entry['key']}", 5, "relayed")
    assert alice.pings(bob, count=5, interval=0.2)
    assert bob.pings(alice, "-s1392", "-Mdo")
    transfer(alice, bob)
    transfer(bob, alice)
    for one in (alice, bob):
        permit(run, one)
    opened = time.monotonic()
    for one, other in ((alice, bob), (bob, alice)):
        wait(lambda one=one, other=other: one.way_to(other).get("path") == "direct", 5, "direct")
    assert time.monotonic() - opened < 5
    assert alice.pings(bob, count=5, interval=0.2)
    transfer(alice, bob)


def test_traffic_moves_to_a_relay_when_a_firewall_blocks_the_direct_path(three: Any, run: Any, wait: Any) -> None:
    alice, bob, _ = three
    transfer(alice, bob)
    for one, other in ((alice, bob), (bob, alice)):
        forbid(run, one, other)
    alice.reaches(bob, 6)
    wait(lambda: alice.way_to(bob).get("path", "").startswith("relay"), 10, "relayed")
    for one in (alice, bob):
        permit(run, one)
    wait(lambda: alice.way_to(bob)["path"] == "direct" == bob.way_to(alice)["path"], 5, "direct")


def test_traffic_moves_to_another_relay_when_the_relay_is_killed(lab: Any, run: Any, wait: Any) -> None:
    alice, bob, carol, dave = (lab.add() for _ in range(4))
    for one, other in ((alice, bob), (bob, alice)):
        forbid(run, one, other)
    for machine in (alice, bob, carol, dave):
        machine.start()
    alice.reaches(bob, 10)
    relays = {f"relay {machine.entry['key']}": machine for machine in (carol, dave)}
    wait(lambda: alice.way_to(bob).get("path") in relays, 5, "relayed")
    first = relays.pop(alice.way_to(bob)["path"])
    (second,) = relays
    first.cut_power()
    alice.reaches(bob, 8)
    wait(lambda: alice.way_to(bob)["path"] == second == bob.way_to(alice)["path"], 10, "the other relay")
    assert alice.pings(bob, count=5, interval=0.2)


@pytest.mark.parametrize(("here", "there"), [(1280, 1280), (1400, 1400), (9000, 9000), (9000, 1400), (1500, 1280)])
def test_the_vpn_adapts_to_the_underlay_mtu_without_configuration(lab: Any, wait: Any, here: int, there: int) -> None:
    """If the two MTUs differ, the switch silently drops oversized frames (a PMTU black hole)."""
    alice, bob = lab.add(here), lab.add(there)
    for machine in (alice, bob):
        machine.start()
    alice.reaches(bob, 10)
    bob.reaches(alice)
    narrowest = min(here, there)
    for one, other in ((alice, bob), (bob, alice)):
        wait(
            lambda one=one, other=other: narrowest - 8 <= (one.way_to(other).get("mtu") or 0) <= narrowest, 8, "its MTU"
        )
        assert one.pings(other, "-s1252", "-Mdo" if narrowest > 1280 else "-Mdont")
        assert one.pings(other, "-s8000")
        transfer(one, other)


@pytest.mark.parametrize("mtu", [1400, 1280])
def test_a_tcp_stream_survives_a_decrease_of_the_path_mtu(lab: Any, mtu: int) -> None:
    one, two = lab.add(), lab.add()
    for machine in (one, two):
        machine.start()
    one.reaches(two)
    transfer(one, two)  # by now the path is known to carry 1500 bytes
    for machine in (one, two):
        machine.run("ip", "link", "set", "eth0", "mtu", str(mtu))
    assert transfer(one, two) + transfer(two, one) < 6


@pytest.mark.thorough
def test_a_path_that_begins_to_drop_large_datagrams_silently_gets_a_smaller_mtu(lab: Any, run: Any, wait: Any) -> None:
    """The sender's own link keeps its MTU, so it gets neither an error from its kernel nor an ICMP message."""
    one = lab.add()
    two = lab.add()
    for machine in (one, two):
        machine.start()
    one.reaches(two)
    wait(lambda: one.way_to(two).get("mtu") == 1500, 8, "the first MTU")
    one.run("ip", "link", "set", "eth0", "gso_max_segs", "1")  # or the rule would see several datagrams as one
    rules = (
        "table ip narrow { chain in { type filter hook prerouting priority -450; iif eth0 ip length > 1340 drop; }; }"
    )
    run("ip", "netns", "exec", two.namespace, "nft", rules)
    large_ping = ("ping", "-n", "-W2", "-c1", "-s1352", two.address)
    wait(lambda: " 0% packet loss" in one.run(*large_ping, check=False), 60, "a large ping")
    assert 1330 <= one.way_to(two)["mtu"] <= 1340
    transfer(one, two)
