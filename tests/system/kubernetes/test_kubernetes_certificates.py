"""Real kubeadm masters whose certificates are about to expire, and which then get a misspelt flag."""

import asyncio
import base64
import re
import signal

import pytest
import yaml

from kairos_testing.agents import CONFIG, Agent, until
from kairos_testing.certificates import about_to_expire, days_left
from kairos_testing.kubernetes import Kubectl
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from tests.system.real_cluster import NO_VPN, TIMEOUT, Cluster, are_ready, cluster_of, kairos

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(1800)]

CLIENT = re.compile(r"(?<=client-certificate-data: )\S+")
LEAVES = {
    "ca": ("apiserver", "apiserver-kubelet-client"),
    "front-proxy-ca": ("front-proxy-client",),
    "etcd/ca": ("apiserver-etcd-client", "etcd/server", "etcd/peer", "etcd/healthcheck-client"),
}
KUBECONFIGS = ("admin", "controller-manager", "scheduler")


def age_certificates(master: Agent, days: float = 2) -> None:
    """Sign all certificates of a master again, so that they expire in this many days."""
    directory = master.machine.path("/etc/kubernetes")
    for authority, names in LEAVES.items():
        for file in (directory / f"pki/{name}.crt" for name in names):
            file.write_bytes(about_to_expire(file.read_bytes(), directory / f"pki/{authority}.crt", days))
    for file in (directory / f"{name}.conf" for name in KUBECONFIGS):
        aged = about_to_expire(client_certificate(file.read_text()), directory / "pki/ca.crt", days)
        file.write_text(CLIENT.sub(base64.b64encode(aged).decode(), file.read_text()))


def client_certificate(kubeconfig: str) -> bytes:
    return base64.b64decode(CLIENT.findall(kubeconfig)[0])


async def handed_out(cluster: Cluster, *, is_new: bool) -> str:
    kubeconfig = await kairos(cluster.laptop, "get-kubeconfig")
    if (days_left(client_certificate(kubeconfig)) > 300) != is_new:
        raise LabError("the ledger still has the previous kubeconfig")
    return kubeconfig


async def control_plane(master: Agent) -> set[str]:
    return set((await master.machine.run("pgrep", "^(etcd|kube-(apiserver|controller|scheduler))")).stdout.split())


async def restart_agents(agents: list[Agent]) -> None:
    await asyncio.gather(*(agent.stop(signal.SIGTERM) for agent in agents))
    await asyncio.gather(*(agent.start() for agent in agents))


@pytest.mark.parametrize(("nodes", "masters"), [(2, 1), (3, 3)], ids=["one-master", "three-masters"])
async def test_masters_renew_certificates_one_at_a_time_and_survive_a_misspelt_flag(forks, nodes, masters):
    """One cluster serves both steps, since forming it takes most of the time."""
    async with cluster_of(forks, nodes, masters=masters, p2p=NO_VPN) as cluster:
        await check_renewal(cluster)
        await check_misspelt_flag(cluster)


async def check_renewal(cluster: Cluster) -> None:
    masters, pods = cluster.masters, await cluster.workload.pods()
    processes = [await control_plane(master) for master in masters]
    for master in masters:
        age_certificates(master)
    await eventually(lambda: handed_out(cluster, is_new=False), TIMEOUT)
    await restart_agents(masters)  # or else they would notice within an hour

    renewed = writes = 0
    async with asyncio.timeout(2 * TIMEOUT):
        while renewed < len(masters):
            log = "".join(master.process.last_lines(1000) for master in masters)
            renewed, writes = log.count("certificates of Kubernetes are renewed"), writes + 1
            assert log.count("renewing the certificates") <= renewed + 1, "two masters renew at the same time"
            assert "cannot renew" not in log
            note = ("annotate", "--overwrite", "--request-timeout=5s", "namespace", "default", f"write={writes}")
            await eventually(lambda note=note: cluster.kubectl.run(*note), 30 if len(masters) > 1 else TIMEOUT)
            await asyncio.sleep(2)

    for master, before in zip(masters, processes, strict=True):
        directory = master.machine.path("/etc/kubernetes")
        files = [(directory / f"pki/{name}.crt").read_bytes() for names in LEAVES.values() for name in names]
        files += [client_certificate((directory / f"{name}.conf").read_text()) for name in KUBECONFIGS]
        assert min(map(days_left, files)) > 360
        after = await control_plane(master)
        assert len(after) == 4
        assert not after & before, "a process still has its old certificate"
    kubeconfig = await eventually(lambda: handed_out(cluster, is_new=True), TIMEOUT)
    nodes = await eventually(Kubectl.with_kubeconfig(cluster.laptop, kubeconfig).nodes, TIMEOUT)
    assert len(nodes) == len(cluster.agents)
    await until(masters, lambda seen: "Kubernetes certificates" not in str(seen), TIMEOUT, "no warning")
    assert await cluster.workload.pods() == pods


async def check_misspelt_flag(cluster: Cluster) -> None:
    masters = cluster.masters
    for master in masters:
        config = yaml.safe_load(master.machine.path(CONFIG).read_text())
        config["kubeadm"]["kubelet_args"] = [*config["kubeadm"].get("kubelet_args", ()), "--max-pod=50"]
        master.configure(f"#cloud-config\n{yaml.safe_dump(config)}")
    await restart_agents(masters)

    def has_stopped(seen):
        waiting = [each for each in seen if "did not start" in each["facts"].get("restart", "")]
        return len(waiting) == len(seen) - 1 and are_ready(seen) and all("--max-pod" in str(each) for each in seen)

    await until(masters, has_stopped, TIMEOUT, "one master goes back, and the others wait")
    await cluster.until_working()
