"""The real kube-vip holds an elastic IP at home. Another site has the same subnet, and only the VPN leads from it."""

import asyncio

import pytest
import yaml

from kairos_testing.agents import Agent, until
from kairos_testing.kubernetes import Kubectl, Workload, selected_distribution
from kairos_testing.kubernetes.images import image_names
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab
from kairos_testing.lab.internet import Internet
from kairos_testing.sites import Laptop, default_token, minimal_config
from tests.system.engines import kube_vip_archive
from tests.system.real_cluster import TIMEOUT, are_ready, logs_on_failure, pods_on_failure

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1500),
]

ELASTIC_IP = "192.168.1.110"


async def connect(laptop):
    """Give a laptop its kubeconfig, and return the URL of the API server in it."""
    await laptop.run("kairos", "get-kubeconfig", "--merge", "--timeout", "3m")
    kubeconfig = yaml.safe_load((await laptop.run("sh", "-c", 'cat "$KUBECONFIG"')).stdout)
    return kubeconfig["clusters"][0]["cluster"]["server"]


async def test_a_worker_and_a_laptop_at_another_site_use_the_vpn_instead_of_the_elastic_ip(forks):
    archive = kube_vip_archive()
    distribution = await asyncio.to_thread(selected_distribution)
    if distribution.engine == "k0s":
        pytest.skip("not run: the workers of k0s must reach the elastic IP")
    token = default_token()
    sections = {"kubevip": {"eip": ELASTIC_IP, "image": image_names(archive)[0]}, **distribution.sections(elects=False)}
    p2p = {"minimum_nodes": 1, "plugins": {"engine": distribution.engine}}
    async with Lab(forks=forks, containers=True) as lab, logs_on_failure(lab):
        internet = await Internet.start(lab)
        home, away = await internet.add_site(), await internet.add_site()
        master, worker = Agent(await home.add("master")), Agent(await away.add("worker"))
        await asyncio.gather(distribution.install(master.machine), distribution.install(worker.machine))
        await distribution.add_images(master.machine, "kube-vip", archive.read_bytes())
        master.configure(minimal_config(token, **p2p) + yaml.safe_dump(sections))
        worker.configure(minimal_config(token, **p2p, role="worker") + yaml.safe_dump(sections))
        workload = Workload(Kubectl(master.machine, distribution.admin_kubeconfig))

        async with pods_on_failure(workload.kubectl):
            await master.start()
            await until([master], lambda seen: seen[0]["me"]["role"], TIMEOUT, "a master")
            await worker.start()
            await until([master, worker], are_ready, TIMEOUT, "Kubernetes is ready")
            await eventually(workload.deploy, TIMEOUT)
            await workload.until_answering([master.name, worker.name], TIMEOUT)
            await eventually(lambda: home.router.run("ping", "-nc1", "-W1", ELASTIC_IP), TIMEOUT)
            assert (await worker.machine.run("ping", "-nc1", "-W1", ELASTIC_IP, check=False)).code
            assert ELASTIC_IP not in await workload.kubectl.run("get", "nodes", "--output=wide")

            pod = (await workload.pods())[worker.name]
            for site, name in ((home, "at-home"), (away, "elsewhere")):
                laptop = Laptop(await site.add(name), token)
                distribution.install_kubectl(laptop.machine)
                assert (await connect(laptop)).startswith("https://127.0.0.1:")
                page = await laptop.run("kubectl", "exec", pod.name, "--", "cat", "/www/index.html")
                assert page.stdout.split()[-1] == worker.name
