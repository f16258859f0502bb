"""Every built-in engine passes the same checks."""

import pytest

from kairos_testing import k0s
from kairos_testing.agents import install_engine
from kairos_testing.engine_conformance import check_engine_on_machine
from kairos_testing.kubernetes import selected_distribution
from kairos_testing.lab import Lab

pytestmark = pytest.mark.system

DATASTORES = {"k3s": "/var/lib/rancher/k3s/server", "k0s": "/var/lib/k0s/etcd", "kubeadm": "/var/lib/etcd"}


@pytest.mark.smoke("engine_k3s")
async def test_the_k3s_engine_passes_the_conformance_checks(lab: Lab):
    install_engine(lab, flannel=True)
    sections = {"k3s": {"args": ["--service-cidr=10.99.0.0/16", "--secrets-encryption", "--snapshotter=native"]}}
    await check_engine_on_machine(
        await lab.add("node"), "k3s", data_directory="/var/lib/rancher/k3s", sections=sections, patience=20
    )


@pytest.mark.smoke("engine_k0s")
async def test_the_k0s_engine_passes_the_conformance_checks(lab: Lab):
    k0s.install_fake_k0s(lab.programs)
    sections = {
        "k0s": {"args": ["--iptables-mode=nft"], "config": {"spec": {"network": {"serviceCIDR": "10.99.0.0/16"}}}}
    }
    await check_engine_on_machine(
        await lab.add("node"), "k0s", data_directory="/var/lib/k0s", sections=sections, patience=20, datastore=False
    )  # the fake has no etcd


@pytest.mark.thorough
@pytest.mark.timeout(900)
@pytest.mark.kubernetes
@pytest.mark.acceptance
async def test_the_real_engine_passes_the_conformance_checks():
    distribution = selected_distribution()
    name = distribution.engine
    async with Lab(1, containers=True) as lab:
        [machine] = lab.machines
        await distribution.install(machine)
        await check_engine_on_machine(
            machine, name, data_directory=DATASTORES[name], sections=distribution.sections(), patience=120
        )
