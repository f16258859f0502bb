"""A backup that a released Kairos took of a real cluster restores on a machine with another version of Kubernetes."""

import asyncio
import json

import pytest

from bench.idling.commits import install_commit
from kairos_testing.agents import Agent, Network, until
from kairos_testing.kubernetes import Kubectl
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab
from tests.system.engines import two_versions
from tests.system.real_cluster import KEY, TIMEOUT, are_ready, kairos, logs_on_failure

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1800),
]

RELEASES = {"0.3.0": "672f4b32", "0.4.0": "52c48c7f"}
FILE = "/var/lib/saved.backup"


async def start_cluster(node, network, distribution, sections, program="kairos"):
    await distribution.install(node)
    node.path(KEY["KAIROS_OPERATOR_KEY"]).write_text(network.operator_key)
    agent = Agent(node, program)
    agent.configure(network.cloud_config(sections=sections, plugins={"engine": distribution.engine}))
    await agent.start()
    await until([agent], are_ready, TIMEOUT, "Kubernetes is ready")
    return Kubectl(node, distribution.admin_kubeconfig)


@pytest.mark.parametrize("release", RELEASES)
async def test_a_released_backup_brings_its_version_of_kubernetes_back(forks, tmp_path, release):
    older, newer = await two_versions()
    released = await asyncio.to_thread(install_commit, RELEASES[release], tmp_path / "release")
    network = Network.new(1, operator=True)
    sections = older.sections(elects=False)
    # A restore needs the same settings of kubeadm. Those of the other engines name the release.
    newer_sections = sections if newer.engine == "kubeadm" else newer.sections(elects=False)
    async with Lab(2, forks=forks, containers=True) as lab, logs_on_failure(lab):
        lost, new = lab.machines
        kubectl = await start_cluster(lost, network, newer, newer_sections, released)
        await kubectl.run("create", "configmap", "kept")

        async def back_up(*words):
            return (await lost.run(released, "backup", *words, env=KEY, timeout=TIMEOUT)).stdout

        backup = json.loads(await eventually(lambda: back_up("create", "--json"), TIMEOUT))["id"]
        await back_up("download", backup, "--output", FILE)
        new.path(FILE).write_bytes(lost.path(FILE).read_bytes())
        await lost.power_off()

        kubectl = await start_cluster(new, network, older, sections)
        print(await kairos(new, "restore", FILE, "--from", str(newer.directory), "--force", "--yes"))
        await kubectl.get("configmap", "kept")
        assert newer.version.partition("+")[0] in await kubectl.run("get", "--raw=/version")
        await kubectl.until_ready([new.name], TIMEOUT)
