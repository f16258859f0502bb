"""A k3s cluster that its owner has set up without Kairos, on simulated machines. This module plays their systemd."""

from __future__ import annotations

import json
import shlex
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from http.client import HTTPException
from random import Random
from typing import Any

import yaml

from kairos_testing.k3s.kubeconfig import Administrator
from kairos_testing.lifecycle import membership
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.kubernetes_api import ApiUnavailable
from kairos_testing.lifecycle.world import World

SERVER_DIRECTORY = "/var/lib/rancher/k3s/server"

THREE_SERVERS = 1 / 3
"""The share of clusters with etcd. Their lives have more machines, and take longer."""

_PROGRAM = "/usr/local/bin/k3s"
_VARIABLES = {"token": "K3S_TOKEN", "agent-token": "K3S_AGENT_TOKEN", "server": "K3S_URL", "node-name": "K3S_NODE_NAME"}

_UNIT = """\
[Unit]
After=network-online.target

[Service]
EnvironmentFile=-/etc/systemd/system/%n.env
KillMode=process
Restart=always
ExecStart={command}
"""

_STEP = """
import sys
from pathlib import Path
from unittest import mock
from kairos_engine_k3s.adoption import commands, installation

name, pid_file, started, *words = sys.argv[1:]

async def find_running(disk):
    return installation.Running(
        name=name,
        files=(f"/etc/systemd/system/{name}.service",),
        is_active=True,
        invocation=Path(pid_file).read_text().split()[0] if Path(pid_file).exists() else "",
        unix_started=float(started),
    )

with mock.patch.object(commands, "find_running", find_running):
    commands.adoption.main(words, standalone_mode=False)
"""
"""`kairos k3s adoption`, with the answer that systemd would give. Only one may run at a time: they share modules."""

_Settings = Mapping[str, str | bool]


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnK3s:
    """The k3s of one machine, with the name of its unit."""

    host: Host
    is_server: bool
    unit: str
    unix_started: float

    async def adoption_step(self, *words: str, timeout: float) -> Any:
        """Run a step of `kairos deploy --adopt` on the machine, and return its result. Raises LabError."""
        command = (sys.executable, "-c", _STEP, self.unit, _pid_file(self.unit), str(self.unix_started), *words)
        return json.loads((await self.host.machine.run(*command, timeout=timeout)).stdout or "null")

    def read(self, name: str) -> str:
        """Return a file of a server."""
        return self.host.machine.path(f"{SERVER_DIRECTORY}/{name}").read_text().strip()


class Owner:
    """Sets up one server or three, and an agent. The first server's kubeconfig is kept as it was at the start."""

    def __init__(self, world: World, engine: FakeK3s, random: Random) -> None:
        self._world = world
        self._engine = engine
        self._random = random
        self._administrator: Administrator | None = None
        self.machines: list[OwnK3s] = []

    async def set_up(self) -> None:
        """Start k3s on new machines, and wait until their Nodes are Ready. Raises Violation."""
        random = self._random
        has_etcd = random.random() < THREE_SERVERS
        shared: dict[str, str | bool] = {"disable": "traefik"} if random.random() < 0.5 else {}
        if random.random() < 0.4:
            shared["agent-token"] = "the-agents-password"
        token = {"token": "the-owners-password"} if random.random() < 0.7 else {}  # or k3s chooses one
        first = await self._add("server", {**shared, **token, **({"cluster-init": True} if has_etcd else {})})
        server = f"https://{first.host.machine.ipv4}:6443"
        for _ in range(2 if has_etcd else 0):
            await self._add("server", {**shared, "server": server, "token": self._in_any_form(first.read("token"))})
        await self._add("agent", {"server": server, "token": self._in_any_form(first.read("agent-token"))})

    async def ask(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> Any:
        """Return the first server's answer to a request. Raises ApiUnavailable."""
        machine = self.machines[0].host.machine
        try:
            self._administrator = self._administrator or Administrator.read(machine.path("/etc/rancher/k3s/k3s.yaml"))
            status, text = await machine.call(partial(self._administrator.ask, method, path, body))
        except (OSError, HTTPException) as error:
            raise ApiUnavailable(str(error)) from None
        if status >= 300:
            raise ApiUnavailable(f"{method} {path}: {status} {text[:200]}")
        return json.loads(text)

    def _in_any_form(self, token: str) -> str:
        return self._random.choice([token, token.rpartition(":")[2]])

    async def _add(self, subcommand: str, settings: _Settings) -> OwnK3s:
        """Start k3s on a new machine, which is then known by the name of its Node."""
        world = self._world
        random = self._random
        host = await membership.new_host(world)
        await membership.prepare(world, host, self._engine.first_version)
        self._engine.install_as_owner(host.machine)
        host.installed_with = self._engine.first_version
        host.is_on = True
        name: _Settings = random.choice([{}, {"node-name": f"{host.name}-home"}, {"with-node-id": True}])
        address: _Settings = random.choice([{}, {"node-ip": str(host.machine.ipv4)}])
        is_server = subcommand == "server"
        unit = "k3s" if is_server else random.choice(["k3s-agent", "k3s-node"])
        self.machines.append(OwnK3s(host=host, is_server=is_server, unit=unit, unix_started=time.time()))
        await self._start(host, unit, subcommand, {**settings, **name, **address, "node-label": "owner=me"})

        async def node_name() -> str | None:
            with suppress(ApiUnavailable):
                for node in (await self.ask("GET", "/api/v1/nodes"))["items"]:
                    found: str = node["metadata"]["name"]
                    if found.startswith(host.name) and node["status"]["conditions"][-1]["status"] == "True":
                        return found
            return None

        host.name = await world.until(f"the owner's k3s on {host.name} is Ready", node_name)
        return self.machines[-1]

    async def _start(self, host: Host, unit: str, subcommand: str, settings: _Settings) -> None:
        """Write each setting as a flag, a variable or a key of config.yaml, and start the unit."""
        command = [_PROGRAM, subcommand]
        if subcommand == "server" and self._world.model.has_shared_settings:
            command += self._engine.own_settings(with_shared=True)["k3s"]["args"]
        config: dict[str, str | bool] = {}
        variables: dict[str, str] = {}
        for name, value in settings.items():
            place = self._random.choice(["flag", "config", *(["variable"] if name in _VARIABLES else [])])
            if place == "flag":
                command += [f"--{name}"] if value is True else [f"--{name}", str(value)]
            elif place == "config":
                config[name] = value
            else:
                variables[_VARIABLES[name]] = str(value)
        files = {
            f"/etc/systemd/system/{unit}.service": _UNIT.format(command=shlex.join(command)),
            f"/etc/systemd/system/{unit}.service.env": "".join(f"{key}='{text}'\n" for key, text in variables.items()),
            "/etc/rancher/k3s/config.yaml": yaml.safe_dump(config) if config else "",
            _pid_file(unit): "",
        }
        for name, text in files.items():
            host.machine.path(name).parent.mkdir(parents=True, exist_ok=True)
            host.machine.path(name).write_text(text)
        flags = [word for word in command if word.startswith("--")]
        self._world.terminal.note(
            f"  {host.name}: the owner starts a k3s {subcommand} as {unit}.service, with the flags {flags}, "
            f"the variables {list(variables)}, and {list(config)} in config.yaml"
        )
        wrapper = 'cat /proc/$$/stat > "$0" && exec "$@"'
        await host.machine.start("/bin/sh", "-c", wrapper, _pid_file(unit), *command, env=variables, log="own-k3s")


def _pid_file(unit: str) -> str:
    """By this file Kairos finds the process of a service, where there is no systemd to ask. So it can restart it."""
    return f"/run/kairos/{unit}.pid"
