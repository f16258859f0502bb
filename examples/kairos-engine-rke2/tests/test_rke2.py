"""The engine `rke2` passes the checks that every engine must pass, and forms a cluster.

Each machine is a set of namespaces with a disk and a network of its own, and has the imitation in fake_rke2.py.
A real Kubernetes needs root, and Lab(containers=True). To read about labs, run: python -m pydoc kairos_testing.lab
"""

from fake_rke2 import install_fake_rke2
from kairos_engine_rke2.paths import DATA

from kairos_testing.agents import Network, Status, launch, until
from kairos_testing.engine_conformance import check_engine_on_machine
from kairos_testing.lab import Lab


async def test_it_passes_the_conformance_checks() -> None:
    async with Lab(1, tunnel=False) as lab:
        install_fake_rke2(lab.programs)
        await check_engine_on_machine(lab.machines[0], "rke2", data_directory=DATA)


def are_ready(statuses: list[Status]) -> bool:
    return all(status["me"]["engine"] == "ready" for status in statuses)


async def test_two_agents_form_a_cluster_with_it() -> None:
    async with Lab(2, tunnel=False) as lab:
        install_fake_rke2(lab.programs)
        agents = await launch(lab.machines, Network.new(2), plugins={"engine": "rke2"}, vpn={"create": False})
        await until(agents, are_ready, 90, "both nodes are ready")
