"""Runs kubectl on a machine of the lab."""

from __future__ import annotations

import asyncio
import json
import secrets
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from kairos_testing.lab import LabError, Machine

POLL = 1.0
"""Seconds between two attempts. Each kubectl takes about 0.1 s of CPU time."""


@dataclass(frozen=True, slots=True)
class Kubectl:
    """Runs kubectl on a lab machine, with that machine's kubeconfig. For k3s, `command` is `("k3s", "kubectl")`."""

    machine: Machine
    kubeconfig: str
    command: Sequence[str] = ("kubectl",)

    @classmethod
    def with_kubeconfig(cls, machine: Machine, content: str, command: Sequence[str] = ("kubectl",)) -> Kubectl:
        """Store a kubeconfig on the machine's disk, and return a kubectl that uses it."""
        path = f"/var/lib/kubeconfig-{secrets.token_hex(4)}"
        machine.path(path).touch(0o600)
        machine.path(path).write_text(content)
        return cls(machine, path, command)

    async def run(self, *arguments: str, timeout: float = 30.0) -> str:
        """Run kubectl and return its output. Raises LabError if it fails."""
        environment = {"KUBECONFIG": self.kubeconfig}
        return (await self.machine.run(*self.command, *arguments, env=environment, timeout=timeout)).stdout

    async def get(self, *arguments: str) -> Any:
        """Return the parsed output of `kubectl get`. Raises LabError."""
        return json.loads(await self.run("get", *arguments, "--output=json"))

    async def apply(self, *objects: Mapping[str, Any]) -> None:
        """Create or update objects. Raises LabError."""
        path = f"/run/tmp/objects-{secrets.token_hex(4)}.json"
        self.machine.path(path).write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
        # Validation on the client would download the OpenAPI schema first.
        await self.run("apply", "--server-side", "--validate=false", f"--filename={path}")
        self.machine.path(path).unlink()

    async def nodes(self) -> dict[str, bool]:
        """Return the name of each node and whether it is Ready. Raises LabError."""
        return {node["metadata"]["name"]: is_ready(node) for node in (await self.get("nodes"))["items"]}

    async def until_ready(self, names: Collection[str], timeout: float = 120.0) -> None:
        """Wait until these nodes are Ready. Raises LabError."""

        async def check() -> None:
            nodes = await self.nodes()
            if missing := [name for name in names if not nodes.get(name)]:
                raise LabError(f"these Kubernetes nodes are not Ready: {', '.join(missing)}")

        await eventually(check, timeout)


def is_ready(item: Mapping[str, Any]) -> bool:
    return any(each["type"] == "Ready" and each["status"] == "True" for each in item["status"].get("conditions", ()))


async def eventually[T](attempt: Callable[[], Awaitable[T]], timeout: float) -> T:
    """Repeat `attempt` until it raises no LabError, and return its result. After `timeout`, raise the last error."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            return await attempt()
        except LabError as error:
            if time.monotonic() > deadline:
                raise LabError(f"after {timeout:.0f} s: {error}") from None
        await asyncio.sleep(POLL)
