"""The agent of a virtual machine, run as a systemd service like in production."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from kairos_testing.lab import LabError
from kairos_testing.vm.machine import STARTED, VirtualMachine

UNIT = "kairos.service"
SOCKET = "/run/kairos/api.sock"
STAND_IN = (
    "from pathlib import Path\n"
    "from kairos_testing.k3s import install_fake_k3s\n"
    "install_fake_k3s(Path('/usr/local/bin'))\n"
)


class VirtualAgent:
    """The Kairos agent of a virtual machine. It is installed by `kairos install`, or runs as the given `unit`."""

    def __init__(self, machine: VirtualMachine, unit: str | None = None) -> None:
        self.machine = machine
        self.name = machine.name
        self._unit = unit

    async def install(self, cloud_config: str) -> None:
        """Write the configuration and the unit, and install the fake k3s."""
        await self.machine.run("python3", "-c", STAND_IN)
        await self.machine.write("/etc/kairos/kairos.yaml", cloud_config, 0o600)
        if self._unit is None:
            await self.machine.run("kairos", "install", "--no-now", timeout=STARTED)
            return
        await self.machine.write(f"/etc/systemd/system/{UNIT}", self._unit)
        await self.machine.run("systemctl", "daemon-reload")

    async def start(self) -> None:
        """Start the agent now and at every boot."""
        await self.machine.run("systemctl", "enable", "--now", UNIT, timeout=STARTED)

    async def status(self) -> Mapping[str, Any] | None:
        """Return the agent's status, or None if it does not respond. Raises LabError if it has exited."""
        return await self.ask("status")

    async def ask(self, *path: str) -> Mapping[str, Any] | None:
        """Query the agent's API, and return the response; None if the agent does not answer yet.

        `path` holds the parts of the URL path, such as `"networks", "vpn"`.

        Raises LabError if the agent has exited.
        """
        # Avoid `kairos status`: starting Python is slow on a machine without KVM.
        url = "/".join(("http://kairos/api/v1", *path))
        asked = await self.machine.run("curl", "-s", "-f", "-m", "20", "--unix-socket", SOCKET, url, check=False)
        if asked.code == 0:
            answer: Mapping[str, Any] = json.loads(asked.stdout)
            return answer
        state = (await self.machine.run("systemctl", "is-failed", UNIT, check=False)).stdout.strip()
        if state == "failed":
            raise LabError(f"the agent of {self.name} has exited:\n{await self.machine.journal(UNIT)}")
        return None
