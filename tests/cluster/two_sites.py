"""Two sites that each form a cluster, and a user who follows the advice. Works in real labs and in virtual time."""

import asyncio
import re
from dataclasses import dataclass

from kairos_app.api.client import ApiClient
from kairos_testing.agents import SOCKET, Agent, until

KEY = {"KAIROS_OPERATOR_KEY": "/etc/kairos/operator.key"}


@dataclass
class Site:
    cluster_id: str
    agents: list[Agent]  # the master first


async def separated(lab):
    """Return two machines at home and three in a shop. The sites cannot reach each other."""
    home = [await lab.add(f"home-{n}") for n in range(2)]
    shop = [await lab.add(f"shop-{n}") for n in range(3)]
    await lab.partition(home, shop)
    return home, shop


async def form(machines, network, program="kairos", **p2p):
    agents = [Agent(machine, program) for machine in machines]
    for agent in agents:
        agent.configure(network.cloud_config(minimum_nodes=len(machines), **p2p))
        await agent.start()
    seen = await until(agents, lambda seen: all(each["phase"] == "ready" for each in seen), 120, "a cluster")
    roles = {agent: status["me"]["role"] for agent, status in zip(agents, seen, strict=True)}
    return Site(seen[0]["cluster_id"], sorted(agents, key=roles.get))


async def use(site):
    """Fetch a cluster's kubeconfig, so that it never gives way by itself."""
    await site.agents[0].machine.run("kairos", "get-kubeconfig", "--timeout", "1m")


async def meet(lab, agents, settle):
    await lab.heal()

    def have_met(seen):
        return all(sum(each["alive"] for each in status["machines"]) == len(agents) for status in seen)

    await until(agents, have_met, 300, "the sites meet")
    await asyncio.sleep(settle)


async def finding(agent):
    found = await asyncio.to_thread(ApiClient(f"unix://{agent.machine.path(SOCKET)}", {}).get, "doctor")
    return next(each for each in found if each["check"] == "one cluster")


async def follow_advice(reader, kept, agents):
    """Run the command that keeps a cluster on those of `agents` that the doctor names, in its order."""
    remedy = (await finding(reader))["remedy"]
    where, command = re.search(f"to keep {kept.cluster_id}, ([^:]*): ([^;]*)", remedy).groups()
    for agent in sorted((each for each in agents if each.name in where), key=lambda each: where.index(each.name)):
        await agent.machine.run(*command.split(), env=KEY)
        await asyncio.sleep(3)


async def until_all_in(kept, agents):
    def are_in(seen):
        return {(each["cluster_id"], each["phase"]) for each in seen} == {(kept.cluster_id, "ready")}

    await until(agents, are_in, 120, f"all are in {kept.cluster_id}")
