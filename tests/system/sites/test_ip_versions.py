"""Machines that lack one IP version."""

from __future__ import annotations

import pytest

from kairos_testing.agents import Network, install_engine, launch, until
from kairos_testing.lab import Lab
from kairos_testing.sites import TIMEOUT, until_pings

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]


async def test_a_kernel_without_ipv6_joins_a_node_with_ipv6_in_another_subnet(lab: Lab) -> None:
    install_engine(lab)
    master = await lab.add("master")
    worker = await lab.add("worker", has_ipv6=False)
    for machine, other in ((master, worker), (worker, master)):
        await machine.run("ip", "-4", "address", "flush", "dev", "eth0")
        await machine.run("ip", "address", "add", f"{machine.ipv4}/32", "dev", "eth0")
        await machine.run("ip", "route", "add", "default", "via", other.ipv4, "dev", "eth0", "onlink")
    network = Network.new(2)
    peers = [f"[{master.ipv6}]:7373", f"{master.ipv4}:7373"]
    agents = [
        *await launch([master], network, role="master", dns=True),
        *await launch([worker], network, role="worker", dns=True, peers=peers),
    ]
    seen = await until(agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), TIMEOUT, "nodes")
    await until_pings(agents)
    assert not seen[1]["warnings"]
    log = agents[1].process.log.read_text()
    assert "not supported" not in log
    assert "Traceback" not in log
