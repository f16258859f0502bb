"""Real agents on the machines of a lab: their configuration, their processes, and their status."""

from __future__ import annotations

import asyncio
import os
import secrets
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from importlib import import_module
from pathlib import Path
from typing import Any, Protocol

import yaml

from kairos_app.api.client import ApiClient
from kairos_app.cli.operator_key import SEED_BYTES, format_phrase
from kairos_core.crypto.identity import Identity
from kairos_core.crypto.token import format_token, new_token
from kairos_core.errors import ControlError
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.lab import ForkServer, Lab, LabError, Machine, Process

Status = Mapping[str, Any]
"""The output of `kairos status --json`: `kairos_app.control.interface.NodeStatus` as JSON types."""

CONFIG = "/etc/kairos/kairos.yaml"
SOCKET = "/run/kairos/api.sock"
POLL = 0.1
"""Seconds between status requests to an agent. A lower value measures more precisely, but costs the agents more CPU."""

BACKOFF = 0.2
"""The polling interval grows to this fraction of the time waited: polling five agents every POLL uses a quarter of a
CPU. A higher value detects the end of a long wait later."""

LONGEST_POLL = 0.5
"""The longest polling interval, in seconds."""

REST = 3.0
"""The pause after polling all agents, as a multiple of the time that took. A lower value detects changes sooner on a
busy machine, but agents that are polled constantly do no other work."""

_IMPORTED_LATE = (
    "cryptography.hazmat.backends.openssl.backend",
    "kairos_app.builtin.edgevpn_api.routes",
    "kairos_app.builtin.machine_health.job",
    "kairos_app.install.agent_config",
    "kairos_app.install.agent_protection",
    "kairos_apps.master",
    "kairos_apps.monitor",
    "kairos_core.runtime.enrollment_driver",
    "kairos_engine_k3s.datastore",
    "kairos_failover.node_monitor",
    "kairos_failover.service_lb",
    "kairos_failover.spreader",
    "kairos_failover.survey",
    "kairos_fleet.backup.master",
    "kairos_fleet.cli.backup",
    "kairos_fleet.cli.restore",
    "kairos_fleet.cli.rollout",
    "kairos_fleet.first_start",
    "kairos_fleet.fleet",
    "kairos_fleet.routes",
    "kairos_volumes.cli.commands",
    "kairos_volumes.cluster.master",
)
"""Large modules that an agent or a command imports only when it needs them."""


@dataclass(frozen=True, slots=True)
class Network:
    """The configuration that all machines of one test network share."""

    minimum_nodes: int | None  # None: the default of the configuration
    ha_masters: int = 0
    token: str = field(default="", repr=False)
    operator_key: str = field(default="", repr=False)  # its recovery phrase, if the token names one

    @classmethod
    def new(cls, minimum_nodes: int, ha_masters: int = 0, *, operator: bool = False) -> Network:
        """Create a network with a new token. The quorum is a majority of the nodes. An operator key is optional."""
        seed = secrets.token_bytes(SEED_BYTES) if operator else None
        peer_id = Identity(seed).peer_id if seed else None
        token = new_token(secrets.choice, quorum=minimum_nodes // 2 + 1, operator=peer_id)
        return cls(minimum_nodes, ha_masters, format_token(token), operator_key=format_phrase(seed) if seed else "")

    def cloud_config(self, *, sections: Mapping[str, Any] | None = None, **p2p: Any) -> str:
        """Return a node's cloud-config. `p2p` adds or replaces keys of that section.

        `sections` are more top-level sections, such as `kubeadm`. The DHT is disabled unless `bootstrap` is set, so the
        node never uses the public DHT. Names are off unless `dns` is set: outside a lab, they would change /etc/hosts.
        """
        block: dict[str, Any] = {"network_token": self.token, "dns": False}
        if not p2p.get("bootstrap"):
            block["disable_dht"] = True
        if self.minimum_nodes is not None:
            block["minimum_nodes"] = self.minimum_nodes
        if self.ha_masters:
            block["auto"] = {"ha": {"enable": True, "master_nodes": self.ha_masters}}
        return "#cloud-config\n" + yaml.safe_dump({"p2p": block | p2p, **(sections or {})}, sort_keys=False)


class Observed(Protocol):
    """Any agent whose status can be requested."""

    @property
    def name(self) -> str: ...

    async def status(self) -> Status | None: ...


def fork_server() -> ForkServer:
    """Return a server that starts `kairos` processes by forking, which saves each process a second of imports.

    The server also forks the commands of the fake k3s.
    """
    programs = {"kairos": "kairos_app.cli:main", "k3s": "kairos_testing.k3s.__main__:main"}
    return ForkServer(programs, [f"{__name__}:preload"])


def preload() -> None:
    """Import the modules of the `kairos` commands and the plugins, and read a configuration."""
    from kairos_app.cli.command_table import COMMANDS
    from kairos_core.config import parse_config
    from kairos_core.registry.registry import load_plugins

    for command in COMMANDS.values():
        import_module(command.target.partition(":")[0])
    for module in ("api.server", "control.agent_control", "doctor.host_checks"):
        import_module(f"kairos_app.{module}")
    import_module("kairos_sdk.host.fork_call")
    import_module("kairos_testing.k3s.kubectl")
    import_module("pyroute2")
    for module in _IMPORTED_LATE:
        with suppress(ModuleNotFoundError):  # the plugin is not installed
            import_module(module)
    parse_config([("preload", Network.new(1).cloud_config())], load_plugins().sections())


def install_engine(lab: Lab, *, flannel: bool = False) -> str:
    """Install the fake k3s on the machines, and return "stand-in". For the real one, see `K3sRelease`.

    With `flannel`, the fake creates the pod network like the real k3s.
    """
    install_fake_k3s(lab.programs, flannel=flannel)
    return "stand-in"


class Agent:
    """The agent of one machine. Set `program` to run the `kairos` executable of another environment."""

    def __init__(self, machine: Machine, program: str = "kairos") -> None:
        self.machine = machine
        self._program = program
        self.process: Process | None = None

    @property
    def name(self) -> str:
        return self.machine.name

    def configure(self, cloud_config: str) -> None:
        """Write the configuration file, readable by its owner only."""
        path = self.machine.path(CONFIG)
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with os.fdopen(descriptor, "w") as file:
            file.write(cloud_config)

    async def start(self) -> None:
        """Start `kairos start` without waiting for it. `status` returns None until it responds."""
        self.process = await self.machine.start(self._program, "start", "--config", CONFIG)

    async def stop(self, number: signal.Signals = signal.SIGKILL) -> int:
        """Send the agent a signal and wait until it exits. Its child processes keep running."""
        assert self.process is not None, "the agent was never started"
        return await self.process.kill(number)

    async def status(self) -> Status | None:
        """Return the agent's status, or None if it does not respond. Raises LabError if it has exited."""
        if self.process is not None and not self.process.is_running:
            raise LabError(f"the agent of {self.machine.name} has exited:\n{self.process.last_lines()}")
        # In a thread: an agent that hangs must not block the test.
        return await asyncio.to_thread(_ask, self.machine.path(SOCKET))


async def launch(
    machines: Sequence[Machine], network: Network, *, sections: Mapping[str, Any] | None = None, **p2p: Any
) -> list[Agent]:
    """Configure and start agents on all machines concurrently. `Network.cloud_config` explains the settings."""
    agents = [Agent(machine) for machine in machines]
    for agent in agents:
        agent.configure(network.cloud_config(sections=sections, **p2p))
    await asyncio.gather(*[agent.start() for agent in agents])
    return agents


async def statuses(agents: Sequence[Observed]) -> list[Status | None]:
    """Return the statuses of all agents, requested at the same time."""
    return list(await asyncio.gather(*[agent.status() for agent in agents]))


async def until(
    agents: Sequence[Observed], holds: Callable[[list[Status]], bool], timeout: float, what: str
) -> list[Status]:
    """Wait until all agents respond and the function `holds` accepts their statuses. Return the statuses.

    The agents are polled once more after the timeout. Raises LabError with `what` and the state of each node.
    """
    began = time.monotonic()
    deadline = began + timeout
    while True:
        asked = time.monotonic()
        seen = await statuses(agents)
        answers = [status for status in seen if status is not None]
        if len(answers) == len(agents) and holds(answers):
            return answers
        if asked >= deadline:
            raise LabError(f"timed out after {timeout:g} s while waiting for: {what}. {describe(agents, seen)}")
        now = time.monotonic()
        pause = max(POLL, REST * (now - asked), min(BACKOFF * (now - began), LONGEST_POLL))
        await asyncio.sleep(min(pause, deadline - now))


def agree(seen: Sequence[Status]) -> bool:
    """Return True if all agents report the same cluster, ledger and machines, and all machines are alive with roles."""
    pictures = {
        (
            status["cluster_id"],
            status["digest"],
            tuple((machine["peer"], machine["role"], machine["alive"]) for machine in status["machines"]),
        )
        for status in seen
    }
    machines = [machine for status in seen for machine in status["machines"]]
    return len(pictures) == 1 and all(machine["alive"] and machine["role"] for machine in machines)


def describe(agents: Sequence[Observed], seen: Sequence[Status | None]) -> str:
    """Return a line with the state of each node."""
    return "\n".join(_describe(agent, status) for agent, status in zip(agents, seen, strict=True))


def _describe(agent: Observed, status: Status | None) -> str:
    if status is None:
        return f"  {agent.name}: does not answer"
    me = status["me"]
    known = sum(machine["alive"] for machine in status["machines"])
    line = (
        f"  {agent.name}: {status['phase']}, sees {known}, role {me['role'] or '-'}, "
        f"address {me['address'] or '-'}, engine {me['engine'] or '-'}: {me['message']}"
    )
    judged = status["verdict"]
    verdict = [judged["message"]] if judged["verdict"] == "wrong" else []
    return "\n    warning: ".join([line, *verdict, *status["warnings"]])


def _ask(socket: Path) -> Status | None:
    try:
        answer: Status = ApiClient(f"unix://{socket}", {}).get("status")
    except ControlError:
        return None
    return answer
