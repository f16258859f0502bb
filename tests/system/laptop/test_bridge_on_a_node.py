"""`kairos bridge` runs on a machine that is also a node."""

from __future__ import annotations

import pytest

from kairos_app.api.client import ApiClient
from kairos_core.errors import ControlError
from kairos_testing.agents import CONFIG, Agent, Network, Status, install_engine, launch, until
from kairos_testing.lab import Lab, Machine

pytestmark = pytest.mark.system

SOCKET = "/run/kairos-bridge/api.sock"
TIMEOUT = 60.0


class Bridge:
    """The bridge on a node's machine."""

    def __init__(self, machine: Machine) -> None:
        self.name, self._client = "the bridge", ApiClient(f"unix://{machine.path(SOCKET)}", {})

    async def status(self) -> Status | None:
        try:
            return self._client.get("status")
        except ControlError:
            return None


def all_ok(seen: list[Status]) -> bool:
    return all(each["verdict"]["verdict"] == "ok" and not each["warnings"] for each in seen)


async def test_kairos_bridge_on_a_worker_uses_the_workers_tunnel_but_a_different_name(lab: Lab) -> None:
    install_engine(lab)
    machines = [await lab.add("node-1"), await lab.add("node-2")]
    agents = await launch(machines, Network.new(2), dns=True, transport={"port": 7373}, vpn={"port": 7400})
    seen = await until(agents, all_ok, TIMEOUT, "a cluster")
    worker = next(agent.machine for agent, each in zip(agents, seen, strict=True) if each["me"]["role"] == "worker")
    await worker.start("kairos", "bridge", "--config", CONFIG, log="bridge")
    seen = await until(
        [Bridge(worker), *agents],
        lambda seen: all_ok(seen) and all(len(each["machines"]) == 3 for each in seen),
        TIMEOUT,
        "a bridge",
    )
    assert seen[0]["me"]["name"] == f"bridge-{worker.name}"
    kubeconfig = await worker.run("kairos", "get-kubeconfig", "--api", f"unix://{SOCKET}")
    worker.path("/run/kubeconfig").write_text(kubeconfig.stdout)
    assert "node-2" in (await worker.run("k3s", "kubectl", "--kubeconfig", "/run/kubeconfig", "get", "nodes")).stdout
    for machine in machines:
        await machine.run("ping", "-c", "1", "-W", "10", f"{worker.name}.kairos")


async def test_kairos_bridge_for_another_network_gets_its_own_tunnel(lab: Lab) -> None:
    here, there, other = await lab.add("here"), await lab.add("there"), Network.new(1)
    agents = await launch([here], Network.new(1), role="none")
    agents += await launch([there], other, role="none", vpn={"subnet": "10.9.0.0/24"})
    await until(agents, lambda seen: all("attached" in each["milestones"] for each in seen), TIMEOUT, "two VPNs")
    here.path("/run/other.yaml").write_text(other.cloud_config(vpn={"subnet": "10.9.0.0/24"}))
    await here.start("kairos", "bridge", "--config", "/run/other.yaml", log="bridge")
    _, far = await until(
        [Bridge(here), Agent(there)], lambda seen: bool(seen[0]["networks"]["vpn"].get("sessions")), TIMEOUT, "a tunnel"
    )
    await here.run("ping", "-c", "1", "-W", "10", far["me"]["address"])
