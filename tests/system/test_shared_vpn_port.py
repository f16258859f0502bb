"""Nodes that have the same `p2p.vpn.port` behind one NAT still get direct paths."""

import json

import pytest

from kairos_testing.agents import Agent, Network, install_engine, launch
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from kairos_testing.lab.site import add_neighbour, add_site
from tests.system.test_nat_traversal import add_relay, until_pings

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(600)]


async def require_direct_paths(agents: list[Agent]) -> None:
    paths = {}
    for agent in agents:
        peers = json.loads((await agent.machine.run("kairos", "vpn", "peers", "--json")).stdout)
        paths |= {(agent.machine.name, each["name"]): f"{each['path']} {each['endpoint']}" for each in peers}
    if any(path.startswith(("relay", "None")) for path in paths.values()):
        raise LabError(str(paths))


async def test_two_nodes_behind_each_of_two_routers_reach_each_other_directly(lab: Lab) -> None:
    install_engine(lab)
    bootstrap = await add_relay(lab)
    machines = []
    for site in ("shop", "ship"):
        machines += [await add_site(lab, site), await add_neighbour(lab, site, f"{site}-3", 3)]
    agents = await launch(machines, Network.new(4), bootstrap=[bootstrap], vpn={"port": 7376})
    await until_pings(agents, "the start")
    await eventually(lambda: require_direct_paths(agents), 60)
