"""A real Kubernetes across two sites behind NAT. The token is the only setting of the network."""

import asyncio
import json

import pytest

from kairos_testing.agents import Network, launch, until
from kairos_testing.kubernetes import Kubectl, Workload, selected_distribution
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab
from kairos_testing.lab.internet import Internet
from kairos_testing.sites import Laptop, default_token, start_agents, until_pings, until_ready

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1500),
]

STEP = 400.0


async def test_pods_and_a_relayed_laptop_work_across_sites_and_survive_a_new_address(forks):
    distribution = await asyncio.to_thread(selected_distribution)
    token = default_token()
    async with Lab(forks=forks, containers=True) as lab:
        internet = await Internet.start(lab)
        home, shop = await internet.add_site(), await internet.add_site()
        nodes = [await home.add("home-1"), await home.add("home-2"), await shop.add("shop-1")]
        names = [node.name for node in nodes]
        await asyncio.gather(*map(distribution.install, nodes))
        engine = {"sections": distribution.sections(elects=False), "plugins": {"engine": distribution.engine}}
        agents = await launch(nodes, Network(None, token=token), disable_dht=False, nat_probing=False, **engine)
        seen = await until_ready(agents, STEP)
        [master] = [node for node, status in zip(nodes, seen, strict=True) if status["me"]["role"] == "master"]
        workload = Workload(Kubectl(master, distribution.admin_kubeconfig))
        await eventually(workload.deploy, STEP)
        await workload.until_answering(names, STEP)
        pods = await workload.pods()

        for site in (shop, home):
            await site.redial()
            print(f"pings {await until_pings(agents):.1f} s after a new address")
            assert "kairos.io/lost" not in str(await workload.kubectl.get("nodes"))
            await workload.until_answering(names)
        assert await workload.pods() == pods

        cloud = await start_agents([await internet.add_public("cloud")], token, role="none")
        await until(cloud, lambda seen: sum(each["alive"] for each in seen[0]["machines"]) == 4, STEP, "all nodes")
        laptop = Laptop(await (await internet.add_mobile_site()).add("laptop"), token)
        distribution.install_kubectl(laptop.machine)
        await laptop.run("kairos", "get-kubeconfig", "--merge", "--timeout", "3m")
        page = await laptop.run("kubectl", "exec", pods["shop-1"].name, "--", "cat", "/www/index.html")
        assert page.stdout.split()[-1] == "shop-1"
        machines = json.loads((await laptop.run("kairos", "status", "--json")).stdout)["machines"]
        assert [each["path"] for each in machines if each["name"] == master.name] == ["relayed"]
