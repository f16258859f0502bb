"""A real k3s that listens and writes elsewhere: IPv6 comes first, and it has its own data directory and log file."""

import asyncio
import re
import sys
from dataclasses import replace
from functools import partial
from itertools import permutations

import pytest

from kairos_core.net.vpn_settings import IPV6_PODS_MTU
from kairos_testing.agents import Network, launch, until
from kairos_testing.kubernetes import K3sRelease, Kubectl, Workload, selected_distribution
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from tests.system.real_cluster import TIMEOUT, are_ready, kairos, logs_on_failure, pods_on_failure

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1800),
]

DATA = "/var/lib/rancher/ssd"  # the rest of a lab machine's /var/lib is an overlay, which containerd cannot use
LOG = "/var/log/own.log"
RANGES = ["--cluster-cidr=fd42::/56,10.42.0.0/16", "--service-cidr=fd43::/112,10.43.0.0/16"]
WAITS_FOR_MASTER = re.compile(r"k3s says: .*(/cacerts|/v1-k3s/)")
MEASURE_ETCD = f"""
import asyncio, pathlib
from kairos_fleet.etcd.member import EtcdMember
files = [pathlib.Path("{DATA}/server/tls/etcd", name) for name in ("server-ca.crt", "client.crt", "client.key")]
print(asyncio.run(EtcdMember(files).space()).size)
"""


async def sh(machine, line):
    return (await machine.run("sh", "-ec", line, timeout=TIMEOUT)).stdout


async def check_pods_reach_each_other(workload, nodes):
    pods = await workload.pods()
    if set(pods) != set(nodes):
        raise LabError(f"only these nodes have a ready pod: {list(pods)}")
    for source, target in permutations(nodes):
        ipv6, ipv4 = (await workload.kubectl.get("pod", pods[target].name))["status"]["podIPs"]
        for address in (f"[{ipv6['ip']}]", ipv4["ip"]):
            if await workload.fetch(source, address) != target:
                raise LabError(f"the pod on {source} does not reach {address}")


async def traces_of_kubernetes(machine):
    programs = await sh(machine, r"for each in /proc/[0-9]*; do tr '\0' ' ' <$each/cmdline || :; echo; done")
    network = await sh(machine, "iptables-save; ip6tables-save; ip -brief link")
    pattern = r"k3s (server|agent|init)|containerd|/pause|httpd|coredns|KUBE-|CNI-|cni0|(?i:flannel)"
    return [line for line in (programs + network).splitlines() if re.search(pattern, line)]


async def test_k3s_works_and_is_purged_with_ipv6_first_its_own_data_directory_and_a_log_file(forks):
    release = await asyncio.to_thread(selected_distribution)
    if not isinstance(release, K3sRelease):
        pytest.skip("not run: it needs a release of k3s")
    sections = replace(release, addons=()).sections(elects=False)
    own = [f"--data-dir={DATA}", f"--log={LOG}"]
    sections["k3s"]["args"] += [*own, *RANGES, "--cluster-init"]
    sections["k3s-agent"]["args"] += own
    messages = set()

    def note_until_ready(seen):
        messages.update(each["me"]["message"] for each in seen)
        return are_ready(seen)

    async with Lab(2, forks=forks, containers=True) as lab, logs_on_failure(lab):
        master, worker = lab.machines
        network = Network.new(2)
        agents = []
        for machine, role in ((master, "master"), (worker, "worker")):
            await release.install(machine)
            await sh(machine, f"mv /var/lib/rancher/k3s {DATA}")
            if machine is master:  # unpacks k3s into the default directory, from which it then runs
                await sh(machine, "kubectl version --client")
            agents += await launch([machine], network, sections=sections, role=role, vpn={"mtu": IPV6_PODS_MTU})
        await until(agents, note_until_ready, TIMEOUT, "Kubernetes is ready")
        assert [each for each in messages if "k3s says" in each and not WAITS_FOR_MASTER.search(each)] == []
        for machine in lab.machines:
            assert "Running kubelet" in machine.path(LOG).read_text()
            assert "level=" in await kairos(machine, "engine", "logs", "--lines", "2000")
        assert int((await master.run(sys.executable, "-c", MEASURE_ETCD)).stdout) > 0

        kubectl = Kubectl.with_kubeconfig(master, await eventually(lambda: kairos(master, "get-kubeconfig"), TIMEOUT))
        workload = Workload(kubectl)
        async with pods_on_failure(kubectl):
            await eventually(workload.deploy, TIMEOUT)
            await eventually(partial(check_pods_reach_each_other, workload, [master.name, worker.name]), TIMEOUT)

        for agent in reversed(agents):
            machine = agent.machine
            assert any("KUBE-ROUTER" in each for each in await traces_of_kubernetes(machine))
            await agent.stop()
            await kairos(machine, "uninstall", "--purge", "--yes", "--force")
            assert await traces_of_kubernetes(machine) == []
            for directory in (f"{DATA}/data", f"{DATA}/server", "/var/lib/rancher/k3s/data"):
                assert not machine.path(directory).exists()
            assert list(machine.path("/var/lib/kubelet").iterdir()) == []  # the lab has mounted it
