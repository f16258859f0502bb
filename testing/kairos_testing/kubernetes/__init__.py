"""Upstream Kubernetes, k3s or k0s for the machines of a lab, and a workload that checks a cluster.

distribution = selected_distribution()
async with Lab(3, containers=True) as lab:
    await asyncio.gather(*(distribution.install(machine) for machine in lab.machines))
    sections = distribution.sections()
    await launch(lab.machines, Network.new(3), sections=sections, plugins={"engine": distribution.engine})
    ...
    workload = Workload(Kubectl(master, distribution.admin_kubeconfig))
    await workload.deploy()
    await workload.until_answering([machine.name for machine in lab.machines])
"""

from kairos_testing.kubernetes.distribution import Distribution, fetch_kubernetes
from kairos_testing.kubernetes.k3s_release import K3sRelease
from kairos_testing.kubernetes.kubectl import Kubectl
from kairos_testing.kubernetes.selection import selected_distribution
from kairos_testing.kubernetes.workload import Answers, Workload

__all__ = ["Answers", "Distribution", "K3sRelease", "Kubectl", "Workload", "fetch_kubernetes", "selected_distribution"]
