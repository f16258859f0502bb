"""Paths between sites whose only server is `kairos relay`, with routers that expire mappings, reboot and renumber."""

import asyncio
import os
import sys
import time
from pathlib import Path

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, Status, install_engine, launch, until
from kairos_testing.lab import Lab, Machine
from kairos_testing.lab.site import Router, add_site
from kairos_testing.mesh import reach

IDLE = float(os.environ.get("KAIROS_TEST_IDLE", "45"))
"""Seconds for which a tunnel stays idle. The routers expire NAT mappings after 20."""

DEADLINE = 120.0
"""Timeout in seconds for each step, with room for load."""

pytestmark = [pytest.mark.system, pytest.mark.timeout(IDLE + 500)]


async def add_relay(lab: Lab, name: str = "public") -> str:
    machine = await lab.add(name)
    await machine.start("kairos", "relay", log="relay")
    return f"{machine.ipv4}:443"


async def run_all(machine: Machine, *commands: str) -> None:
    for command in commands:
        await machine.run(*command.split())


def router_of(lab: Lab, site: str) -> Machine:
    return next(machine for machine in lab.machines if machine.name == site)


async def until_pings(agents: list[Agent], what: str) -> list[str]:
    """Wait until every pair pings through the VPN; return the addresses."""
    began = time.monotonic()
    seen = await until(agents, lambda seen: all(status["me"]["address"] for status in seen), DEADLINE, "a VPN")
    addresses = {agent.machine: status["me"]["address"] for agent, status in zip(agents, seen, strict=True)}
    await reach(addresses, DEADLINE)
    print(f"pings {time.monotonic() - began:.1f} s after {what}")
    return list(addresses.values())


async def until_paths(agent: Agent, **wanted: str) -> None:
    """Wait until an agent's paths to these machines, with their reasons, start with the given texts."""
    said: dict[str, str] = {}

    def holds(seen: list[Status]) -> bool:
        said.update({each["name"]: f"{each['path']}: {each['path_reason']}" for each in seen[0]["machines"]})
        return all(said.get(name, "").startswith(text) for name, text in wanted.items())

    try:
        await until([agent], holds, DEADLINE, f"the paths {wanted}")
    finally:
        print(said)


async def test_a_machine_finds_the_relay_through_the_address_that_the_relay_publishes(lab: Lab) -> None:
    install_engine(lab)
    relay, network = await add_relay(lab), Network.new(2)
    shop, ship = [await add_site(lab, name, router=Router.SYMMETRIC) for name in ("shop", "ship")]
    [told] = await launch([shop], network, bootstrap=[relay], relays=[relay])
    [untold] = await launch([ship], network, bootstrap=[relay])
    address, _ = await until_pings([told, untold], "the start")
    await ship.run("ping", "-c1", "-Mdo", f"-s{1420 - 28}", "-w30", address, timeout=DEADLINE)  # the tunnel's whole MTU
    await until_paths(untold, shop="relayed: both can send UDP")
    for command in ("status --verbose", "doctor"):
        said = (await ship.run("kairos", *command.split(), check=False)).stdout
        assert f"relayed by {relay}" in said
        assert "a NAT may be symmetric" in " ".join(said.split())


@pytest.mark.thorough
async def test_each_nat_type_gives_the_expected_direct_or_relayed_connection(lab: Lab) -> None:
    install_engine(lab)
    relays = [await add_relay(lab, name) for name in ("east", "west")]
    kinds = {"shop": Router.USUAL, "home": Router.USUAL, "ship": Router.SYMMETRIC, "office": Router.NO_UDP}
    machines = [await add_site(lab, name, router=kind) for name, kind in kinds.items()]
    agents = await launch(machines, Network.new(4), bootstrap=relays, relays=relays)
    await until_pings(agents, "the start")
    await until_paths(
        agents[0], home="punched", ship="relayed: the NAT of the peer", office="relayed: UDP seems blocked for the peer"
    )
    print((await machines[0].run("kairos", "status", "--verbose")).stdout)


@pytest.mark.thorough
async def test_an_idle_tunnel_stays_usable_with_short_nat_timeouts(
    lab: Lab,
) -> None:
    """The machines have no Kubernetes, whose own traffic would keep the tunnel open."""
    bootstrap = await add_relay(lab)
    machines = [await add_site(lab, name, delay=0.1) for name in ("shop", "ship")]
    timeouts = [f"net.netfilter.nf_conntrack_udp_{name}=20" for name in ("timeout", "timeout_stream")]
    for name in ("shop", "ship"):
        await router_of(lab, name).run("sysctl", "-qw", *timeouts)
    agents = await launch(
        machines, Network.new(2), bootstrap=[bootstrap], plugins={"disabled": ["engine_k3s", "engine_k0s"]}
    )
    addresses = await until_pings(agents, "the start")
    await asyncio.sleep(IDLE)
    answer = await machines[0].run("ping", "-c", "1", "-W", "4", addresses[1])
    print(f"after {IDLE:.0f} s idle: {answer.stdout.splitlines()[1]}")
    assert " 1 received" in answer.stdout


@pytest.mark.thorough
async def test_a_hole_punched_path_recovers_after_a_router_reboot_or_address_change(lab: Lab) -> None:
    install_engine(lab)
    bootstrap = await add_relay(lab)
    machines = [await add_site(lab, name) for name in ("shop", "ship")]
    agents, router = await launch(machines, Network.new(2), bootstrap=[bootstrap]), router_of(lab, "shop")
    await until_pings(agents, "the start")
    for address, what in ((router.ipv4, "the reboot"), ("192.168.77.200", "the change of address")):
        await run_all(router, "ip -4 address flush dev eth0")  # this also drops the NAT mappings
        await asyncio.sleep(5)
        await run_all(router, f"ip address add {address}/24 dev eth0")
        await until_pings(agents, what)
        await until_paths(agents[0], ship="punched")


@pytest.mark.thorough
async def test_machines_behind_ipv6_firewalls_switch_from_the_relay_to_a_direct_path(lab: Lab) -> None:
    install_engine(lab)
    relay, machines = await add_relay(lab), []
    for name, own, other in (("shop", 1, 2), ("ship", 2, 1)):
        machines.append(await add_site(lab, name, router=Router.SYMMETRIC))
        await run_all(
            router_of(lab, name),
            "sysctl -qw net.ipv6.conf.all.forwarding=1",
            f"ip address add 2001:db8::{own}/64 dev eth0 nodad",
            f"ip address add 2001:db8:{own}::1/64 dev inside nodad",
            f"ip route add 2001:db8:{other}::/64 via 2001:db8::{other}",
            "nft add table ip6 firewall",
            "nft add chain ip6 firewall forward { type filter hook forward priority 0; }",
            "nft add rule ip6 firewall forward iifname eth0 ct state new drop",
        )
        await run_all(
            machines[-1],
            f"ip address add 2001:db8:{own}::2/64 dev eth0 nodad",
            f"ip route add default via 2001:db8:{own}::1",
        )
    agents = await launch(machines, Network.new(2), relays=[relay])
    await until_pings(agents, "the start")
    await until_paths(agents[0], ship="direct: by IPv6")
    await router_of(lab, "public").link.down()
    await until_pings(agents, "the end of the relay")


@pytest.mark.thorough
async def test_sites_connect_when_one_clock_is_an_hour_ahead(lab: Lab) -> None:
    install_engine(lab)
    bootstrap, network = await add_relay(lab), Network.new(2)
    [right] = await launch([await add_site(lab, "shop")], network, bootstrap=[bootstrap])
    ahead = Agent(await add_site(lab, "ship"))
    ahead.configure(network.cloud_config(bootstrap=[bootstrap]))
    [library] = await asyncio.to_thread(lambda: [*Path("/usr/lib").glob("*/faketime/libfaketime.so.1")])
    clock = {"LD_PRELOAD": str(library), "FAKETIME": "+1h", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
    kairos = str(Path(sys.executable).with_name("kairos"))  # not forked: faketime acts at process start
    ahead.process = await ahead.machine.start(kairos, "start", "--config", CONFIG, env=clock)
    await until_pings([right, ahead], "the start")
    await until_paths(right, ship="punched")


@pytest.mark.thorough
async def test_a_public_member_relays_between_sites_that_never_reached_each_other(lab: Lab) -> None:
    install_engine(lab)
    hub = await lab.add("hub")
    sites = [await add_site(lab, name, router=Router.SYMMETRIC) for name in ("shop", "ship")]
    agents = await launch([*sites, hub], Network.new(3), bootstrap=[f"{hub.ipv4}:7373"])
    await until_pings(agents, "the start")
    await until_paths(agents[0], hub="direct", ship="relayed")
    await until(agents, lambda seen: all(status["phase"] == "ready" for status in seen), DEADLINE, "one cluster")
    assert "relayed by hub" in (await sites[0].run("kairos", "status")).stdout
