"""Pod traffic and Kubernetes' devices on the VPN interface survive restarts of the agent and the data plane."""

from __future__ import annotations

import json
import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from kairos_testing.k3s import flannel

pytestmark = pytest.mark.system

MTU = 1420


@pytest.fixture
def pods(lab: Any, run: Any) -> Iterator[tuple[Any, Any]]:
    """Two machines, each with flannel's tunnel and a pod. The VPN does not route pod networks."""
    with machines_with_pods(lab, run, knows=(False, False)) as machines:
        yield machines


@pytest.fixture
def routed(lab: Any, run: Any, wait: Any) -> Iterator[tuple[Any, Any]]:
    """Two machines with flannel and a pod, where the VPN routes the pod networks."""
    with machines_with_pods(lab, run, knows=(True, True)) as machines:
        wait(lambda: all(len(routes_of(machine)) == 2 for machine in machines), 10, "routes to pods")
        yield machines


@contextmanager
def machines_with_pods(
    lab: Any, run: Any, knows: tuple[bool, bool], *, strict: bool = False
) -> Iterator[tuple[Any, Any]]:
    machines = [lab.add(), lab.add()]
    namespaces = [f"{machine.namespace}-pod" for machine in machines]
    try:
        for machine, namespace, is_told in zip(machines, namespaces, knows, strict=True):
            if strict:
                machine.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1", "net.ipv4.conf.default.rp_filter=1")
            machine.start(**needed(machine, knows=is_told))
            run("ip", "netns", "add", namespace)
            node = flannel.Node(machine.address)
            shell(machine, *flannel.tunnel_commands(node, "kairos0", MTU), *flannel.bridge_commands(node, MTU))
            shell(machine, *flannel.pod_commands(node, MTU, namespace))
        for machine, other in (machines, machines[::-1]):
            shell(machine, *flannel.way_commands(flannel.Node(other.address)))
        machines[0].reaches(machines[1])
        yield machines[0], machines[1]
    finally:
        for namespace in namespaces:
            run("ip", "netns", "delete", namespace, check=False)


def needed(machine: Any, *, knows: bool = True) -> dict[str, Any]:
    """Return the settings of an agent on a Kubernetes node. With `knows`, the agent gets the pod networks."""
    return {"needed": True, "pods": str(flannel.Node(machine.address).share) if knows else None}


def shell(machine: Any, *commands: str) -> None:
    machine.run("sh", "-ec", "\n".join(commands))


def routes_of(machine: Any) -> list[str]:
    shown = machine.run("ip", "route", "show", "proto", "75")
    return [line.split()[0] for line in shown.splitlines()]


def source_of(machine: Any, other: Any) -> str:
    """Return the source address that a machine uses to reach a pod on another machine."""
    return str(json.loads(machine.run("ip", "-json", "route", "get", pod_of(other)))[0]["prefsrc"])


def pod_answers(machine: Any, other: Any) -> bool:
    """Return True if a pod on this machine can ping a pod on another machine."""
    words = ("ip", "netns", "exec", f"{machine.namespace}-pod", "ping", "-n", "-c1", "-W1", pod_of(other))
    return " 0% packet loss" in machine.run(*words, check=False)


def delete_flannel(machines: tuple[Any, Any], wait: Any) -> None:
    """Delete flannel's device. The kernel deletes the routes that use its address, and the agents add them again."""
    for machine in machines:
        machine.run("ip", "link", "delete", "flannel.1")
    wait(lambda: all(len(routes_of(machine)) == 2 for machine in machines), 5, "routes without flannel's address")


def pod_of(machine: Any) -> str:
    return flannel.Node(machine.address).pod()


def watched(machine: Any, other: Any, seconds: float = 0.2) -> Any:
    """Ping a pod on another machine from a local pod, five times per second; by default only once."""
    return machine.lab.ping(f"{machine.namespace}-pod", pod_of(other), count=round(seconds * 5), interval=0.2)


def test_pod_traffic_continues_during_a_clean_agent_restart(pods: Any, wait: Any) -> None:
    one, two = pods
    pid, ping = two.status["pid"], watched(one, two, 8)
    for _ in range(2):
        two.stop()
        two.start(needed=True)
    assert ping.lost() <= 1
    wait(lambda: two.status["pid"] == pid, 5, "taken over")


def test_pod_traffic_resumes_after_the_agent_and_the_data_plane_are_both_killed(pods: Any, wait: Any) -> None:
    one, two = pods
    two.cut_power()
    two.start(needed=True)
    wait(lambda: pod_answers(one, two), 5, "pods answer")


def test_pod_traffic_continues_after_a_vpn_setting_changes(pods: Any, wait: Any) -> None:
    one, two = pods
    two.stop()
    two.start(needed=True, mtu=1400)
    wait(lambda: pod_answers(one, two), 5, "pods answer")
    assert "mtu 1400" in two.run("ip", "link", "show", "kairos0")


def test_the_vpn_interface_remains_after_an_orphaned_data_plane_exits(pods: Any, wait: Any) -> None:
    one, two = pods
    pid = two.status["pid"]
    two.stop()
    os.kill(pid, signal.SIGKILL)
    wait(lambda: not Path(f"/proc/{pid}").exists(), 3, "the data plane exits")
    assert two.has_interface("flannel.1")
    two.start(needed=True)
    wait(lambda: pod_answers(one, two), 5, "pods answer")


def test_stopping_the_agent_deletes_the_interface_if_kubernetes_is_not_running(pods: Any) -> None:
    two = pods[1]
    two.stop()
    two.start(needed=False)
    two.stop()
    assert not two.has_interface()
    assert not list((two.lab.directory / "2").glob("*.sock"))


# -- routed by the VPN itself


def test_pod_traffic_uses_the_vpn_directly_without_flannel(routed: Any, wait: Any) -> None:
    one, two = routed
    assert routes_of(one) == ["10.42.2.0/25", "10.42.2.128/25"]
    assert "dev kairos0" in one.run("ip", "route", "get", pod_of(two))
    delete_flannel(routed, wait)
    assert not watched(one, two).lost()
    assert not watched(two, one).lost()


def test_node_to_pod_traffic_has_the_source_address_that_flannel_uses(routed: Any, wait: Any) -> None:
    one, two = routed
    assert source_of(one, two) == "10.42.1.0"
    assert not one.lab.ping(one.namespace, pod_of(two)).lost()
    one.stop()
    shell(one, *(f"ip route replace {route} dev kairos0 proto 75" for route in routes_of(one)))  # with no source
    assert source_of(one, two) == one.address
    one.start(needed=True)
    wait(lambda: source_of(one, two) == "10.42.1.0", 5, "the old routes are replaced")
    assert len(routes_of(one)) == 2


def test_no_pod_packets_are_lost_while_agents_restart(routed: Any, wait: Any) -> None:
    one, two = routed
    delete_flannel(routed, wait)  # so that only the VPN's routes can carry the traffic
    ping = watched(one, two, 8)
    for machine in routed:
        machine.stop()
        machine.start(needed=True)  # Kubernetes has not reported yet, so the published networks are used
        machine.kill()
        machine.start(**needed(machine))
    assert ping.lost() <= 1
    assert routes_of(one) == ["10.42.2.0/25", "10.42.2.128/25"]


def test_pod_routes_are_restored_when_the_vpn_interface_is_recreated(routed: Any, wait: Any) -> None:
    one, two = routed
    one.run("ip", "link", "delete", "kairos0")
    wait(lambda: len(routes_of(one)) == 2 and pod_answers(one, two), 10, "the routes are back, though flannel is not")
    two.stop()
    two.start(needed=True, pods="")
    wait(lambda: not routes_of(one) and not routes_of(two), 10, "pods are left to flannel")
    assert "pods" not in two.entry


@pytest.mark.parametrize("knows", [(True, False), (True, True)])
def test_a_strict_reverse_path_filter_does_not_interrupt_pod_traffic(
    lab: Any, run: Any, wait: Any, knows: tuple[bool, bool]
) -> None:
    with machines_with_pods(lab, run, knows=(False, False), strict=True) as (one, two):
        pings = [watched(one, two, 10), watched(two, one, 10)]
        for machine, is_told in zip((one, two), knows, strict=True):
            machine.stop()
            machine.start(**needed(machine, knows=is_told))
            time.sleep(1)  # one way through the VPN, the other through flannel
        wait(lambda: bool(routes_of(one)) == all(knows), 8, "the routes are as they should be")
        assert max([ping.lost() for ping in pings]) <= 1


def test_a_node_cannot_take_over_another_nodes_unpublished_pod_network(lab: Any, run: Any, wait: Any) -> None:
    with machines_with_pods(lab, run, knows=(True, False)) as (one, two):
        eve = lab.add()
        eve.start(needed=True, pods=str(flannel.Node(two.address).share))
        eve.reaches(one)
        shell(one, *flannel.way_commands(flannel.Node(eve.address)))
        for machine in (one, eve):
            machine.stop()
            machine.start(needed=True)  # a restarted agent adds routes without the delay
        time.sleep(1)
        wait(lambda: routes_of(eve) == ["10.42.1.0/25", "10.42.1.128/25"], 10, "routes to pods")
        assert routes_of(one) == []
        assert not watched(one, two).lost()


def test_pod_routes_survive_an_agent_restart_in_a_cluster_without_flannel(lab: Any, run: Any, wait: Any) -> None:
    with machines_with_pods(lab, run, knows=(False, False), strict=True) as (one, two):
        one.run("ip", "address", "add", "10.42.200.1/24", "dev", "eth0")
        for machine, other in ((one, two), (two, one)):
            machine.stop()
            shell(machine, "ip link delete flannel.1")
            shell(machine, f"ip route add {flannel.Node(other.address).share} via {other.address} dev kairos0")
            machine.start(**needed(machine), has_fallback=False)
        wait(lambda: pod_answers(one, two) and routes_of(one) and routes_of(two), 10, "pods answer")
        assert source_of(one, two) == one.address
        ping = watched(one, two, 3)
        one.stop()
        one.start(needed=True)  # the engine has not reported yet
        assert ping.lost() <= 1
        assert routes_of(one) == ["10.42.2.0/25", "10.42.2.128/25"]
        assert "the pod range overlaps 10.42.200.0/24 of eth0" in one.log.read_text()
        assert "flannel" not in one.log.read_text()
