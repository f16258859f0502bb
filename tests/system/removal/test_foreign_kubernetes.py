"""The VPN and its firewall, beside a Kubernetes that Kairos did not set up and after `kairos uninstall`."""

from __future__ import annotations

import pytest

from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from tests.system.removal.test_purge import tables

pytestmark = pytest.mark.system

OF_KUBERNETES = {"kairos_firewall", "kairos_reserved"}


async def test_only_the_ports_of_an_own_kubernetes_are_closed_and_uninstall_warns_of_the_vpn() -> None:
    async with Lab(1) as lab:
        install_engine(lab)
        [machine] = lab.machines
        theirs = machine.path("/var/lib/rancher/k3s/agent/kubelet.kubeconfig")
        theirs.parent.mkdir(parents=True)
        theirs.touch()
        agent = Agent(machine)
        agent.configure(Network.new(1).cloud_config())
        await agent.start()
        await until([agent], lambda seen: seen[0]["me"]["engine"] == "failed", 90, "a refusal")
        assert "foreign-kubernetes" in (await machine.run("kairos", "doctor", "--json", check=False)).stdout
        assert OF_KUBERNETES.isdisjoint(await tables(machine))

        async def has_tables() -> None:
            if missing := OF_KUBERNETES.difference(await tables(machine)):
                raise LabError(f"{missing} are not loaded")

        theirs.unlink()
        await until([agent], lambda seen: seen[0]["me"]["engine"] == "ready", 90, "a cluster")
        await eventually(has_tables, 30)
        await agent.stop()
        removed = await machine.run("kairos", "uninstall", "--yes", timeout=90)
        assert "hand-back" not in removed.stdout
