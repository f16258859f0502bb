"""Several nodes behind one NAT get direct paths to other sites, although the router changes their VPN ports."""

import json
import sys
from functools import partial

import pytest

from kairos_testing.agents import Agent, Network, install_engine, launch
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError, Machine
from kairos_testing.lab.site import Router, add_neighbour, add_site
from tests.system.sites.test_nat_traversal import add_relay, router_of, until_pings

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


async def forget_ports(router: Machine) -> None:
    """Make a router forget its NAT mappings, as it does after some idle minutes, or when it restarts."""
    await router.run(sys.executable, "-c", "import pyroute2; pyroute2.Conntrack().flush()")


async def test_sites_connect_whenever_their_routers_have_chosen_new_ports(lab: Lab) -> None:
    install_engine(lab)
    bootstrap = await add_relay(lab)
    network = Network.new(4)
    agents = []
    for site in ("shop", "ship"):
        first = await add_site(lab, site, router=Router.RENUMBERING)
        agents += await launch([first, await add_neighbour(lab, site, f"{site}-3", 3)], network, bootstrap=[bootstrap])
        await until_pings(agents, f"the start of {site}")
        await eventually(partial(require_direct_paths, agents), 60)
        await forget_ports(router_of(lab, site))
    await until_pings(agents, "the restart of a router")
