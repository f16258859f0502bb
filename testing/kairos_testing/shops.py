"""A laptop with many clusters of one machine. Each has its own token, and the fake k3s."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from kairos_testing.agents import Agent, Network, until
from kairos_testing.lab import Machine, Output
from kairos_testing.lifecycle.adapter import processes

_HOME = "/var/lib/kairos/home"
ENVIRONMENT = {"HOME": _HOME, "XDG_CONFIG_HOME": f"{_HOME}/.config", "XDG_CACHE_HOME": f"{_HOME}/.cache"}


class Shops:
    """The laptop, and the agent of each cluster by the cluster's name. Methods raise LabError."""

    def __init__(self, laptop: Machine) -> None:
        self.laptop = laptop
        self.agents: dict[str, Agent] = {}

    def file(self, name: str) -> Path:
        """Return a private file in the laptop's directory of clusters."""
        file = self.laptop.path(f"{_HOME}/.config/kairos/{name}")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch(0o600)
        return file

    def describe(self, name: str, **settings: Any) -> str:
        """Give the laptop a new cluster's file and key, and return the file's text. See `Network.cloud_config`."""
        network = Network.new(1, operator=True)
        config = network.cloud_config(network_id=name, **settings)
        self.file(f"{name}.yaml").write_text(config)
        self.file(f"{name}.key").write_text(network.operator_key)
        return config

    async def add(self, machine: Machine, **settings: Any) -> None:
        """Start a cluster with the machine's name, and wait until it is ready."""
        self.agents[machine.name] = Agent(machine)
        self.agents[machine.name].configure(self.describe(machine.name, **settings))
        await self.start(machine.name)

    async def start(self, name: str) -> None:
        """Start a cluster's agent, and wait until it is ready."""
        await self.agents[name].start()
        await until([self.agents[name]], lambda seen: seen[0]["verdict"]["verdict"] == "ok", 240, f"{name} is ready")

    async def sh(self, line: str) -> Output:
        """Run a line in the laptop's shell. It may fail."""
        return await self.laptop.run("sh", "-c", line, env=ENVIRONMENT, check=False, timeout=1800)

    async def overview(self, patterns: str = "") -> dict[str, Any]:
        """Return the rows of `kairos each --json` by name."""
        output = await self.sh(f"kairos each --json {patterns}")
        return {row["name"]: row for row in json.loads(output.stdout)}

    def bridges(self) -> list[str]:
        """Return the command lines of the laptop's bridges that were started on demand."""
        lines = {line for _, line in processes(self.laptop)}  # a bridge forks while it starts
        return sorted(line for line in lines if "bridge --on-demand" in line)
