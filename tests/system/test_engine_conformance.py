"""Every built-in engine passes the same checks."""

import pytest

from kairos_testing import k0s
from kairos_testing.agents import install_engine
from kairos_testing.engine_conformance import check_engine_on_machine
from kairos_testing.kubernetes import fetch_kubernetes
from kairos_testing.lab import Lab

pytestmark = pytest.mark.system


async def test_the_k3s_engine_passes_the_conformance_checks(lab: Lab):
    install_engine(lab, flannel=True)
    await check_engine_on_machine(await lab.add("node"), "k3s", data_directory="/var/lib/rancher/k3s", patience=20)


async def test_the_k0s_engine_passes_the_conformance_checks(lab: Lab):
    k0s.install_fake_k0s(lab.programs)
    await check_engine_on_machine(
        await lab.add("node"), "k0s", data_directory="/var/lib/k0s", patience=20, datastore=False
    )  # the fake has no etcd


@pytest.mark.thorough
@pytest.mark.timeout(900)
async def test_the_kubeadm_engine_passes_the_conformance_checks():
    distribution = fetch_kubernetes()
    async with Lab(1, containers=True) as lab:
        [machine] = lab.machines
        await distribution.install(machine)
        sections = {"kubeadm": distribution.settings()}
        await check_engine_on_machine(
            machine, "kubeadm", data_directory="/var/lib/etcd", sections=sections, patience=120
        )
