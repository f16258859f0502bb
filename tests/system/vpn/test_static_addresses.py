"""Two nodes configured with the same VPN address: one keeps it, and the other reports that or gets another."""

import asyncio
from collections.abc import Sequence

import pytest

from kairos_testing.agents import Agent, Network, Status, launch, until
from kairos_testing.lab import Lab

pytestmark = pytest.mark.system

WANTED = "10.1.0.50"
STEP = 20.0
"""Timeout in seconds for each step. Measured: 1 to 6, because a waiting node searches every 5 s."""


async def two_alone(lab: Lab, dhcp: str) -> list[Agent]:
    """Start two nodes that do not see each other, and wait until both have the address."""
    await asyncio.gather(*[lab.add(f"node-{number + 1}") for number in range(2)])
    await lab.partition(lab.machines[:1], lab.machines[1:])
    vpn = {"env": {"ADDRESS": f"{WANTED}/24", "DHCP": dhcp}}
    agents = await launch(lab.machines, Network.new(1), role="none", vpn=vpn)
    await until(agents, lambda seen: addresses(seen) == [WANTED] * 2, STEP, "both have the address")
    return agents


def addresses(seen: Sequence[Status]) -> list[str | None]:
    return [status["me"]["address"] for status in seen]


def sees_both(seen: Sequence[Status]) -> bool:
    return all(sum(machine["alive"] for machine in status["machines"]) == 2 for status in seen)


async def test_with_dhcp_the_loser_of_an_address_conflict_gets_another_address(lab: Lab) -> None:
    agents = await two_alone(lab, dhcp="true")
    await lab.heal()
    seen = await until(
        agents,
        lambda seen: sees_both(seen) and len({*addresses(seen)}) == 2 and None not in addresses(seen),
        STEP,
        "two addresses",
    )
    assert WANTED in addresses(seen)
    for agent, other in zip(agents, reversed(addresses(seen)), strict=True):
        await agent.machine.run("ping", "-n", "-c1", "-w10", str(other))


async def test_without_dhcp_a_node_reports_which_machine_has_taken_its_address(lab: Lab) -> None:
    agents = await two_alone(lab, dhcp="false")
    await lab.heal()
    seen = await until(
        agents,
        lambda seen: sees_both(seen) and addresses(seen).count(WANTED) == 1 and len(refused(seen)) == 1,
        STEP,
        "one says that the address is taken",
    )
    [loser] = refused(seen)
    [winner] = [status for status in seen if status is not loser]
    assert (winner["me"]["address"], loser["me"]["address"]) == (WANTED, None)
    assert winner["me"]["peer"] in str(loser["warnings"])


def refused(seen: Sequence[Status]) -> list[Status]:
    return [status for status in seen if "is held by" in str(status["warnings"])]
