"""A test cluster with an operator key, and a laptop that administers the cluster through `kairos bridge`."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from typing import Any

from kairos_testing.agents import CONFIG, Agent, Network, Status, install_engine, until
from kairos_testing.lab import Lab, LabError

KEY_FILE = "/etc/kairos/operator.key"


class LabFleet:
    """A test cluster with one master (`nodes[0]`) and an administrator's laptop.

    If `program` is given, the agents run that program as a service.
    """

    def __init__(self, lab: Lab, laptop: Agent, network: Network) -> None:
        self.lab = lab
        self.laptop = laptop
        self.network = network
        self.nodes: list[Agent] = []
        self.environment = {"KAIROS_OPERATOR_KEY": KEY_FILE}
        """The environment variables of the commands on the laptop."""

    @classmethod
    async def create(cls, lab: Lab) -> LabFleet:
        """Create the test cluster's laptop, and start `kairos bridge` on it."""
        install_engine(lab)
        fleet = cls(lab, Agent(await lab.add("laptop")), Network.new(1, operator=True))
        fleet.laptop.configure(fleet.network.cloud_config())
        fleet.laptop.machine.path(KEY_FILE).write_text(fleet.network.operator_key)
        fleet.laptop.process = await fleet.laptop.machine.start("kairos", "bridge", "--config", CONFIG)
        return fleet

    async def add(self, name: str, **p2p: Any) -> Agent:
        """Add a configured machine, without starting its agent."""
        agent = Agent(await self.lab.add(name))
        agent.configure(self.network.cloud_config(role="worker" if self.nodes else "master", **p2p))
        self.nodes.append(agent)
        return agent

    async def wait_until_ready(self, timeout: float = 300) -> list[Status]:
        """Wait until Kubernetes is ready on all nodes, and the laptop has each node's inventory. Raises LabError."""
        seen = await until(self.nodes, lambda seen: all(s["me"]["engine"] == "ready" for s in seen), timeout, "ready")
        script = "from kairos_app.api.client import ApiClient; print(len(ApiClient(None).get('inventory')))"
        async with asyncio.timeout(timeout):
            while (await self.laptop.machine.run("python", "-c", script, check=False)).stdout != f"{len(seen)}\n":  # noqa: ASYNC110
                await asyncio.sleep(1)
        return seen

    async def kairos(self, *arguments: str, code: int = 0) -> str:
        """Run a command on the laptop, and return all its output. Raises LabError for another exit code."""
        done = await self.laptop.machine.run("kairos", *arguments, env=self.environment, check=False, timeout=900)
        if done.code != code:
            raise LabError(f"kairos {' '.join(arguments)} exited with {done.code}:\n{done.stdout}{done.stderr}")
        return done.stdout + done.stderr

    async def apply(self, text: str, *options: str, code: int = 0) -> str:
        """Run `kairos apply` with a file that has this text."""
        self.laptop.machine.path("/run/change.yaml").write_text(text)
        return await self.kairos("apply", "/run/change.yaml", "--yes", *options, code=code)

    async def rollout(self, kind: str) -> Mapping[str, Any]:
        """Return the summary of the last rollout of a kind."""
        [summary] = json.loads(await self.kairos("rollout", "status", kind, "--json"))
        return dict(summary)
