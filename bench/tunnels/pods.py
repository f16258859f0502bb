"""Measures pod-to-pod traffic, which goes either directly through the VPN or through flannel's VXLAN over the VPN.

The fake k3s emulates flannel (`kairos_testing.k3s.flannel`) and creates a pod on each machine. Each pod has a second
address, which a routing rule sends through flannel, so one run measures both paths.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import replace

from kairos_testing.agents import install_engine
from kairos_testing.k3s.flannel import BRIDGE, POD, TUNNEL, Node
from kairos_testing.lab import Lab, LabError, Machine
from tunnels.testbed import Testbed
from tunnels.tunnel import TUNNEL_TIMEOUT, Ours, Tunnel

_TABLE = "99"


class OursWithPods(Ours):
    """Two Kairos agents with Kubernetes and one pod each. Traffic is measured between their VPN addresses."""

    is_quiet = False  # Kubernetes has constant traffic

    def __init__(self, lab: Lab) -> None:
        super().__init__()
        self.block = {}
        install_engine(lab, flannel=True)


class Pods(Tunnel):
    """Measures pod-to-pod traffic that the VPN routes directly."""

    name = "pods"
    interface = BRIDGE
    below = frozenset({"ours"})
    number = 0
    """Which address of a pod is measured."""

    async def start(self, bed: Testbed) -> None:
        nodes = await _nodes(bed)
        self.hosts = nodes[0].pod(self.number), nodes[1].pod(self.number)
        for machine in bed.machines:
            deadline = time.monotonic() + TUNNEL_TIMEOUT
            while "kairos0" not in (await machine.run("ip", "route", "show", "proto", "75")).stdout:
                if time.monotonic() > deadline:
                    raise LabError(f"{machine.name} has no routes to pods after {TUNNEL_TIMEOUT:g} s")
                await asyncio.sleep(0.1)

    def ends(self, bed: Testbed) -> Testbed:
        return replace(bed, one=bed.one.inside(POD), two=bed.two.inside(POD))


class Flannel(Pods):
    """Measures pod-to-pod traffic that goes through flannel's VXLAN on top of the VPN."""

    name = "flannel"
    interface = TUNNEL
    below = frozenset({"ours", "pods"})
    number = 1

    async def start(self, bed: Testbed) -> None:
        await super().start(bed)
        nodes = await _nodes(bed)
        for machine, node, other in zip(bed.machines, nodes, reversed(nodes), strict=True):
            way = f"{other.share} via {other.tunnel} dev {TUNNEL} onlink table {_TABLE}"
            address = f"{node.pod(self.number)}/{node.share.prefixlen}"
            await machine.inside(POD).run("ip", "address", "add", address, "dev", "eth0")
            await machine.run("ip", "route", "add", *way.split())
            await machine.run("ip", "rule", "add", "to", other.pod(self.number), "lookup", _TABLE)
            await machine.run("ip", "rule", "add", "from", node.pod(self.number), "lookup", _TABLE)


async def _nodes(bed: Testbed) -> list[Node]:
    return [Node(await _address(machine)) for machine in bed.machines]


async def _address(machine: Machine) -> str:
    shown = await machine.run("ip", "-4", "-o", "address", "show", "dev", "kairos0")
    return shown.stdout.split()[3].partition("/")[0]
