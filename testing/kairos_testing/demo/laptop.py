"""The demo's admin laptop, which is not a node. It runs `kairos bridge`, and has the operator key and a kubeconfig."""

from __future__ import annotations

import asyncio
import time

from kairos_testing.agents import Network
from kairos_testing.lab import LabError, Machine

LAPTOP = "laptop"
BRIDGE_TIMEOUT = 30.0
"""Seconds for the laptop to join and fetch the kubeconfig."""

HOME = "/run/home"
KUBECONFIG = f"{HOME}/.kube/config"
ENVIRONMENT = {"HOME": HOME, "KUBECONFIG": KUBECONFIG}
"""The administrator's environment on a machine. It avoids /root, which holds the host's real keys and kubeconfig."""


def write_private(machine: Machine, path: str, content: str) -> None:
    file = machine.path(path)
    file.parent.mkdir(parents=True, exist_ok=True)
    file.touch(0o600)
    file.write_text(content)


async def fetch_kubeconfig(laptop: Machine, network: Network, *options: str, timeout: float = BRIDGE_TIMEOUT) -> str:
    """Start `kairos bridge` on a machine, and retry `kairos get-kubeconfig` until it succeeds. Raises LabError."""
    if network.operator_key:
        write_private(laptop, f"{HOME}/.config/kairos/operator.key", network.operator_key)
    # Pass the token in the environment, since every user of a machine can read arguments.
    variables = {**ENVIRONMENT, "EDGEVPNTOKEN": network.token}
    bridge = await laptop.start("kairos", "bridge", *options, env=variables, log="bridge")
    deadline = time.monotonic() + timeout
    while True:
        answer = await laptop.run("kairos", "get-kubeconfig", env=ENVIRONMENT, check=False)
        if answer.code == 0:
            return answer.stdout
        if not bridge.is_running:
            raise LabError(f"kairos bridge exited on {laptop.name}:\n{bridge.last_lines()}")
        if time.monotonic() > deadline:
            reason = " ".join(answer.stderr.split())
            raise LabError(f"no kubeconfig through kairos bridge within {timeout:g} s: {reason}")
        await asyncio.sleep(0.3)
