"""Upstream Kubernetes for the machines of a lab, and a workload that checks a cluster.

distribution = fetch_kubernetes()
async with Lab(3, containers=True) as lab:
    await asyncio.gather(*(distribution.install(machine) for machine in lab.machines))
    sections = {"kubeadm": distribution.settings()}
    await launch(lab.machines, Network.new(3), sections=sections, plugins={"engine": "kubeadm"})
    ...
    workload = Workload(Kubectl(master, "/etc/kubernetes/admin.conf"))
    await workload.deploy()
    await workload.until_answering([machine.name for machine in lab.machines])
"""

from kairos_testing.kubernetes.distribution import Distribution, fetch_kubernetes
from kairos_testing.kubernetes.kubectl import Kubectl
from kairos_testing.kubernetes.workload import Answers, Workload

__all__ = ["Answers", "Distribution", "Kubectl", "Workload", "fetch_kubernetes"]
