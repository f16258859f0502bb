"""Sites between which hole punching fails connect by NAT probing, with no third machine."""

import asyncio
import json

import pytest

from kairos_testing.agents import Agent, Network, until
from kairos_testing.lab import Machine
from kairos_testing.lab.internet import Internet
from kairos_testing.lab.site import Router
from kairos_testing.laptop import Laptop
from kairos_testing.sites import TIMEOUT, default_token, minimal_config, start_agents, until_pings, until_ready

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

FOUND = "NAT probing found a path"


async def add_counter(router: Machine, hook: str, rule: str) -> None:
    chain = f"chain counted {{ type filter hook {hook} priority -1; {rule}; }}"
    await router.run("nft", f"table ip test {{ counter hits {{ }}; {chain}; }}")


async def counted(router: Machine) -> int:
    listing = json.loads((await router.run("nft", "-j", "list counter ip test hits")).stdout)
    return listing["nftables"][-1]["counter"]["packets"]


def log_of(agent: Agent) -> str:
    return agent.process.last_lines(2000)


async def test_a_home_and_a_mobile_site_connect_and_the_carrier_sees_no_port_scan(internet: Internet) -> None:
    home = await internet.add_site()
    carrier = await internet.add_site(Router.SYMMETRIC, lan="100.64.0")
    mobile = await internet.add_site(behind=carrier)
    # The listener's datagrams have one byte. Those that trace the route may arrive.
    await add_counter(carrier.router, "input", "udp length 9 udp dport != 33434 counter name hits")
    agents = await start_agents([await home.add("home"), await mobile.add("van")], default_token())
    await until_pings(agents)
    assert all(FOUND in log_of(agent) for agent in agents)
    assert await counted(carrier.router) == 0


@pytest.mark.thorough
async def test_the_tunnel_outlives_an_agent_and_returns_after_the_router_has_restarted(internet: Internet) -> None:
    home = await internet.add_site(behind=await internet.add_site(Router.RENUMBERING, lan="100.64.0"))
    mobile = await internet.add_site(Router.COUNTING, lan="192.168.2")
    agents = await start_agents([await home.add("home"), await mobile.add("van")], default_token())
    print(f"first pings after {await until_pings(agents):.0f} s")
    address = (await until_ready(agents))[0]["me"]["address"]
    await agents[1].stop()
    await agents[1].machine.run("ping", "-c3", "-w20", address)
    await agents[1].start()
    await mobile.redial(new_address=False)
    print(f"pings again after {await until_pings(agents):.0f} s")


@pytest.mark.thorough
async def test_routers_that_track_stray_packets_connect(internet: Internet) -> None:
    sites = [await internet.add_site(Router.TRACKING) for _ in range(2)]
    token = default_token()
    agents = await start_agents([await sites[0].add("home")], token)
    await asyncio.sleep(20)  # so that the two do not punch at the same moment
    agents += await start_agents([await sites[1].add("shop")], token)
    print(f"first pings after {await until_pings(agents):.0f} s")


@pytest.mark.thorough
async def test_a_machine_that_turns_probing_off_is_not_probed(internet: Internet) -> None:
    token = default_token()
    home, mobile = await internet.add_site(), await internet.add_mobile_site()
    agents = await start_agents([await home.add("home")], token)
    agents += await start_agents([await mobile.add("van")], token, nat_probing=False)
    await until(agents, lambda seen: all("not answer" in str(each) for each in seen), TIMEOUT, "listed members")
    await asyncio.sleep(20)
    assert not any("NAT probing (" in log_of(agent) for agent in agents)


@pytest.mark.thorough
async def test_a_laptop_behind_a_symmetric_nat_uses_kubectl_without_root(internet: Internet) -> None:
    token = default_token()
    home = await internet.add_site()
    agents = await start_agents([await home.add(f"home-{number}") for number in (1, 2)], token)
    await until_ready(agents)
    laptop = await Laptop.set_up(await (await internet.add_mobile_site()).add("laptop"))
    await laptop.add_cluster("kairos", Network(None, token=token), minimal_config(token))
    await laptop.sh("kairos get-kubeconfig --merge")
    output = await laptop.sh("kubectl get --raw /api/v1/nodes")  # the fake k3s has no API discovery
    assert "home-1" in output.stdout
    assert "home-2" in output.stdout


@pytest.mark.thorough
async def test_two_sites_of_three_fit_into_a_small_router_and_survive_a_new_address(internet: Internet) -> None:
    home = await internet.add_site()
    carrier = await internet.add_site(Router.SYMMETRIC, lan="100.64.0")
    mobile = await internet.add_site(behind=carrier)
    # The sysctl nf_conntrack_max would apply to all namespaces.
    await add_counter(home.router, "forward", "ct state new ct count over 2048 counter name hits drop")
    entries = await home.router.start("sh", "-c", "while sleep 1; do sysctl -n net.netfilter.nf_conntrack_count; done")
    server, television = await internet.add_public("server"), await home.add("television")
    await server.start("iperf3", "--server")
    machines = [await site.add(f"{name}-{n}") for name, site in (("home", home), ("van", mobile)) for n in (1, 2, 3)]
    download = await television.start("iperf3", "-c", server.ipv4, "-R", "-b1M", "-l8K", "-t0", "-i5", "--forceflush")

    agents = await start_agents(machines, default_token())
    assert len({each["cluster_id"] for each in await until_ready(agents, 2 * TIMEOUT)}) == 1
    await until_pings(agents)
    await carrier.redial()
    print(f"all pings {await until_pings(agents):.0f} s after the new address")

    print(f"at most {max(map(int, entries.last_lines(2000).split()))} entries")
    assert await counted(home.router) == 0
    assert download.is_running
    assert "bits/sec" in download.last_lines()
    assert " 0.00 bits/sec" not in download.last_lines(2000)

    listener = next(agent for agent in agents if "(VPN): listening" in log_of(agent))
    await listener.machine.power_off()
    agents.remove(listener)
    print(f"all pings {await until_pings(agents):.0f} s after the loss of the listener")
