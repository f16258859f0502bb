"""A client of the API server that writes all the time. No write that was acknowledged may be lost."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial
from http.client import HTTPException

from kairos_testing.k3s.kubeconfig import Administrator
from kairos_testing.lab import Machine
from kairos_testing.lifecycle.kubernetes_api import OBJECTS
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.world import World

INTERVAL = 1.0
"""Seconds between two writes. A shorter one finds shorter gaps, and costs CPU time in each trial."""

WRITES = 120
"""Attempts after which the client stops. Each write costs more than the last, and no time can be skipped meanwhile."""


class Client:
    """Writes through any machine that serves the API, from a machine that no fault strikes."""

    def __init__(self, world: World, machine: Machine, administrator: Administrator) -> None:
        self._world = world
        self._machine = machine
        self._administrator = administrator
        self._acknowledged: list[str] = []
        self._writing = asyncio.create_task(self._keep_writing())

    @classmethod
    async def start(cls, world: World) -> Client:
        """Add the client's machine, and begin to write."""
        file = world.new_path("kubeconfig")
        file.write_text(await world.terminal.read("get-kubeconfig"))
        return cls(world, await world.lab.add("client"), Administrator.read(file))

    async def require_writes(self) -> None:
        """Stop writing. Raises Violation if the cluster lacks a write."""
        self._writing.cancel()
        found = {each["metadata"]["name"] for each in (await self._world.api.ask("GET", OBJECTS))["items"]}
        if not self._acknowledged:
            raise Violation("no write of the client was acknowledged")
        if lost := [name for name in self._acknowledged if name not in found]:
            raise Violation(f"{len(lost)} of {len(self._acknowledged)} acknowledged writes are lost: {lost}")

    async def _keep_writing(self) -> None:
        for _ in range(WRITES):
            for host in self._world.live:
                if await self._write(f"https://{host.machine.ipv4}:6443"):
                    break
            await asyncio.sleep(INTERVAL)

    async def _write(self, server: str) -> bool:
        name = f"write-{self._world.number()}"
        body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}
        ask = replace(self._administrator, server=server).ask
        try:
            code, _ = await self._machine.call(
                partial(ask, "POST", OBJECTS, body, headers={"Content-Type": "application/json"})
            )
        except OSError, HTTPException:
            return False
        if code < 300:
            self._acknowledged.append(name)
        return code < 300
