"""A k3s cluster whose certificates have expired comes back by itself."""

from __future__ import annotations

import base64
import re
import signal
from pathlib import Path

import pytest

from kairos_testing.agents import Agent, Network, Status, install_engine, launch, until
from kairos_testing.certificates import about_to_expire, days_left
from kairos_testing.lab import Lab

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(400)]

DATA = "/var/lib/rancher/k3s"
KUBECONFIG = "/etc/rancher/k3s/k3s.yaml"
ISSUERS = {
    "server/tls/serving-kube-apiserver.crt": "server-ca.crt",
    "server/tls/client-admin.crt": "client-ca.crt",
    "agent/client-kubelet.crt": "client-ca.crt",
}
PATIENCE = 120.0


def leaves(agent: Agent) -> dict[Path, str]:
    """Return a machine's certificate files, each with the file name of its CA."""
    files = {agent.machine.path(f"{DATA}/{name}"): issuer for name, issuer in ISSUERS.items()}
    return {file: issuer for file, issuer in files.items() if file.exists()}


def expire(agent: Agent, master: Agent) -> None:
    tls = master.machine.path(f"{DATA}/server/tls")
    for file, issuer in leaves(agent).items():
        file.write_bytes(about_to_expire(file.read_bytes(), tls / issuer, -20))
    if agent is master:
        kubeconfig = master.machine.path(KUBECONFIG)
        client = base64.b64encode((tls / "client-admin.crt").read_bytes()).decode()
        kubeconfig.write_text(re.sub(r"(?<=client-certificate-data: )\S+", client, kubeconfig.read_text()))


async def test_expired_certificates_are_renewed_after_a_boot_and_while_k3s_runs(lab: Lab) -> None:
    install_engine(lab)
    agents = await launch([await lab.add("node-1"), await lab.add("node-2")], Network.new(2))

    def is_healthy(seen: list[Status]) -> bool:
        is_renewed = all(days_left(file.read_bytes()) > 300 for agent in agents for file in leaves(agent))
        is_ready = all(status["me"]["engine"] == "ready" for status in seen)
        return is_renewed and is_ready and "certificates" not in str([status["warnings"] for status in seen])

    seen = await until(agents, is_healthy, PATIENCE, "a cluster")
    [master] = [agent for agent, status in zip(agents, seen, strict=True) if status["me"]["role"] != "worker"]
    for agent in agents:
        expire(agent, master)
    for agent in agents:
        await agent.machine.power_off()
    for agent in agents:
        await agent.machine.power_on()
        await agent.start()
    await until(agents, is_healthy, PATIENCE, "k3s has renewed its certificates at the boot")

    await master.stop(signal.SIGTERM)  # k3s keeps running, so only the agent can renew them now
    expire(master, master)
    await master.start()
    await until(agents, is_healthy, PATIENCE, "the agent has restarted k3s")
    assert master.process is not None
    assert "cannot renew" not in master.process.log.read_text()
