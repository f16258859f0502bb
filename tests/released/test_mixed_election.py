"""Machines of the last release elect one master together with machines that publish their fitness."""

import secrets

import pytest

from kairos_core.cluster.masters.roles import order
from kairos_core.crypto.identity import Identity
from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.lab import Lab
from kairos_testing.lab.limits import show_memory

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]


async def test_nobody_waits_for_an_unfit_machine_or_for_one_that_only_the_hardware_puts_first(release):
    seeds = {Identity(seed).peer_id: seed for seed in (secrets.token_bytes(32) for _ in range(3))}
    cloud_config = Network.new(3).cloud_config(vpn={"create": False})
    async with Lab() as lab:
        install_engine(lab)
        unfit, small = [Agent(await lab.add(name)) for name in ("unfit", "small")]
        old = Agent(await lab.add("old"), release)
        theirs = unfit.machine.path("/var/lib/rancher/k3s/agent/kubelet.kubeconfig")
        theirs.parent.mkdir(parents=True)
        theirs.touch()
        await show_memory(small.machine, 900 << 20, 450 << 20)
        for agent, peer in zip((unfit, small, old), order(seeds, 1), strict=True):
            agent.machine.path("/var/lib/kairos/identity").write_bytes(seeds[peer])
            agent.configure(cloud_config)
            await agent.start()

        seen = await until([small, old], lambda seen: all(it["me"]["engine"] == "ready" for it in seen), 300, "ready")

    assert [each["me"]["role"] for each in seen] == ["master", "worker"]
