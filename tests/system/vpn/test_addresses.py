"""Real agents keep their VPN addresses: in a pool that grows, and in a network that mixes versions."""

import re
import signal
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from kairos_core.cluster.addresses.leases import Claim
from kairos_core.crypto.identity import Identity
from kairos_testing.agents import CONFIG, Agent, Network, install_engine, launch, until
from kairos_testing.lab import Lab

pytestmark = [pytest.mark.system, pytest.mark.thorough]


async def agreed_addresses(agents: list[Agent]) -> list[str]:
    """Wait until each agent has an address of its own and all know them; return the addresses in order."""

    def have_agreed(seen) -> bool:
        own = {(status["me"]["peer"], status["me"]["address"]) for status in seen}
        known = ({(each["peer"], each["address"]) for each in status["machines"] if each["alive"]} for status in seen)
        return len({address for _, address in own if address}) == len(seen) and all(own <= each for each in known)

    return [status["me"]["address"] for status in await until(agents, have_agreed, 90, "distinct addresses")]


async def ping(agent: Agent, address: str) -> None:
    await agent.machine.run("ping", "-c", "1", "-w", "60", address, timeout=70)


async def start_rival_bridge(bridge: Agent, program: str, address: str, *flags: str) -> None:
    """Let a disconnected bridge claim an address with an identity that wins the tie-break, then connect it."""
    seeds = (bytes([high, low]) * 16 for high in range(8) for low in range(256))
    ranked = sorted(seeds, key=lambda seed: Claim(IPv4Address(address), Identity(seed).peer_id, 0, 0).weight)
    state = f"/var/lib/kairos/{len(flags)}"  # each variant has an identity of its own
    bridge.machine.path(f"{state}/bridge").mkdir(parents=True)
    bridge.machine.path(f"{state}/bridge/identity").write_bytes(ranked[-1 - len(flags)])
    await bridge.machine.link.down()
    words = ("bridge", "--config", CONFIG, "--address", f"{address}/24", "--lease-dir", state, *flags)
    bridge.process = await bridge.machine.start(program, *words)
    await until([bridge], lambda seen: seen[0]["me"]["address"] == address, 60, "a bridge that is cut off")
    await bridge.machine.link.up()


@pytest.mark.timeout(900)
async def test_vpn_addresses_are_stable_in_a_network_with_mixed_releases(lab: Lab, released_kairos: Path) -> None:
    install_engine(lab)
    old, network = str(released_kairos), Network.new(1)
    master, old_worker = [Agent(await lab.add(name), old) for name in ("master", "old-worker")]
    new_worker, bridge = [Agent(await lab.add(name)) for name in ("new-worker", "laptop")]
    for agent in (master, old_worker, new_worker, bridge):
        agent.configure(network.cloud_config())
    await master.start()
    await until([master], lambda seen: seen[0]["me"]["engine"] == "ready", 90, "a cluster")
    await old_worker.start()
    await new_worker.start()
    before = await agreed_addresses([master, old_worker, new_worker])

    await start_rival_bridge(bridge, "kairos", before[0])
    assert await bridge.process.wait(90) == 1
    [error] = [line for line in bridge.process.last_lines(100).splitlines() if "is held by" in line]
    assert error.startswith(f"Error: the address {before[0]} is held by the node")
    assert await agreed_addresses([master, old_worker, new_worker]) == before

    await master.stop(signal.SIGTERM)
    master = Agent(master.machine)
    await master.start()
    agents = [master, old_worker, new_worker]
    assert await agreed_addresses(agents) == before

    await start_rival_bridge(bridge, old, before[0], "--dhcp")
    assert (await agreed_addresses([*agents, bridge]))[:3] == before
    await bridge.stop(signal.SIGTERM)
    for agent, address in ((old_worker, before[0]), (old_worker, before[2]), (new_worker, before[0])):
        await ping(agent, address)

    await master.stop(signal.SIGTERM)
    agents[0] = Agent(master.machine, old)
    await agents[0].start()
    assert await agreed_addresses(agents) == before


@pytest.mark.timeout(600)
async def test_enlarging_a_full_address_pool_changes_no_existing_address(lab: Lab) -> None:
    install_engine(lab)
    network, machines = Network.new(1), [await lab.add(f"node-{number}") for number in range(3)]
    agents = await launch(machines[:2], network, role="none", vpn={"subnet": "10.1.0.0/30"})
    before = await agreed_addresses(agents)
    [status] = await until(agents[:1], lambda seen: "2 of the 2 VPN" in str(seen[0]["warnings"]), 30, "a warning")
    [larger] = re.findall(r"set p2p.vpn.subnet to (\S+)", str(status["warnings"]))
    assert larger in (await machines[0].run("kairos", "doctor", check=False, timeout=90)).stdout

    for agent in agents:
        await agent.stop(signal.SIGTERM)
    agents = await launch(machines, network, role="none", vpn={"subnet": larger})
    after = await agreed_addresses(agents)
    assert after[:2] == before
    await ping(agents[0], after[2])
    assert "VPN addresses" not in str((await agents[0].status())["warnings"])
