"""Continuous pings between two nodes, during a bulk transfer or an address change."""

from __future__ import annotations

from typing import Any

import pytest

pytestmark = pytest.mark.system


def conversation(one: Any, other: Any, seconds: int) -> Any:
    """Begin to ping 40 times a second."""
    return one.lab.ping(one.namespace, other.address, count=40 * seconds, interval=0.025)


def test_a_tcp_stream_and_concurrent_pings_both_pass_through_the_vpn(three: Any, talk: Any) -> None:
    alice, bob, _ = three
    pings = conversation(alice, bob, 6)
    assert talk(alice, bob, 2).wait(30) == 0
    assert pings.lost() <= 3, "of 240: the device's queue is full of the stream"


def test_pings_continue_when_a_node_moves_to_another_address(three: Any) -> None:
    alice, bob, _ = three
    pings = conversation(alice, bob, 8)
    bob.run("ip", "addr", "add", "192.0.2.200/24", "dev", "eth0")
    bob.run("ip", "addr", "del", f"{bob.underlay}/24", "dev", "eth0")
    bob.run("ip", "addr", "add", "192.0.2.200/24", "dev", "eth0", check=False)
    assert pings.lost() <= 80, "two seconds'"


def test_pings_continue_when_the_kernel_picks_another_source_address(three: Any) -> None:
    alice, bob, _ = three
    pings = conversation(alice, bob, 4)
    alice.run("ip", "addr", "add", "192.0.2.201/24", "dev", "eth0")
    alice.run("ip", "route", "add", f"{bob.underlay}/32", "dev", "eth0", "src", "192.0.2.201")
    assert pings.lost() == 0
