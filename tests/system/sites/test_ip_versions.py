"""Machines that lack one IP version."""

from __future__ import annotations

import pytest

from kairos_testing.agents import Network, Status, install_engine, launch, until
from kairos_testing.lab import Lab
from kairos_testing.lab.hosting import Hosting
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


def warns(status: Status, words: str) -> bool:
    return any(words in warning for warning in status["warnings"])


@pytest.mark.thorough
async def test_a_node_with_both_versions_connects_the_others_and_they_name_the_cause_without_it(lab: Lab) -> None:
    install_engine(lab)
    hosting = await Hosting.start(lab)
    both = await hosting.add_server("both")
    ipv4 = await hosting.add_server("four", ipv6=False)
    ipv6 = await hosting.add_server("six", ipv4=False)
    await hosting.add_private_device(ipv6)  # its IPv4 address there leads nowhere
    network = Network.new(3)
    [four] = await launch([ipv4], network, peers=[f"[{both.ipv6}]:7373"])
    await until([four], lambda seen: warns(seen[0], "this machine has no IPv6"), TIMEOUT, "the missing version")
    await four.stop()
    peers = [f"{both.ipv4}:7373", f"[{both.ipv6}]:7373"]
    [relay, four, six] = await launch([both, ipv4, ipv6], network, peers=peers)
    await until_pings([relay, four, six])
    await relay.stop()
    await until([four], lambda seen: warns(seen[0], "only IPv4, and six has only IPv6"), TIMEOUT, "the cause")
    await until([six], lambda seen: warns(seen[0], "only IPv6, and four has only IPv4"), TIMEOUT, "the cause")
    await relay.start()
    await until(
        [four, six],
        lambda seen: not any(warns(each, ", and four") or warns(each, ", and six") for each in seen),
        TIMEOUT,
        "no warning",
    )
