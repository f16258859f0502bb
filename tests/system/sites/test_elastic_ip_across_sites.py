"""The masters have an elastic IP at home. Another site has the same private subnet, and only the VPN leads from it."""

import json

import pytest
import yaml

from kairos_testing.agents import Agent, install_engine, until
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import ForkServer, Lab
from kairos_testing.lab.internet import Internet
from kairos_testing.sites import Laptop, default_token, minimal_config, until_ready

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(600)]

ELASTIC_IP = "192.168.1.110"
TIMEOUT = 120.0


async def server_of(laptop: Laptop, *options: str) -> str:
    done = await laptop.run("kairos", "get-kubeconfig", "--timeout", "2m", *options)
    return yaml.safe_load(done.stdout)["clusters"][0]["cluster"]["server"]


def has_finding(seen) -> bool:
    return any(each["code"] == "elastic-ip-at-other-site" for each in seen[0]["findings"])


@pytest.mark.remedy("kairos role set")
async def test_a_worker_and_a_laptop_elsewhere_use_the_vpn_and_a_master_is_told_why_not(
    forks: ForkServer,
) -> None:
    async with Lab(forks=forks) as lab:
        install_engine(lab)
        internet = await Internet.start(lab)
        home, away = await internet.add_site(), await internet.add_site()
        token = default_token()
        master, far = Agent(await home.add("master")), Agent(await away.add("far"))
        for agent in (master, far):
            config = minimal_config(token, minimum_nodes=1, auto={"ha": {"master_nodes": 1}})
            agent.configure(config + f"kubevip: {{eip: {ELASTIC_IP}}}\n")
        await master.start()
        await until([master], lambda seen: seen[0]["me"]["engine"] in ("starting", "ready"), TIMEOUT, "a master")
        await master.machine.run("ip", "address", "add", f"{ELASTIC_IP}/32", "dev", "eth0")  # kube-vip's job
        await until_ready([master])
        await far.start()

        await until([far], has_finding, TIMEOUT, "the elastic IP is named as the cause")
        doctor = await far.machine.run("kairos", "doctor", check=False)
        assert f"the elastic IP {ELASTIC_IP} is in the LAN of another site, and a master needs it" in doctor.stdout
        await master.machine.run("kairos", "role", "set", "far", "worker", timeout=TIMEOUT)
        assert not has_finding(await until_ready([far]))

        at_home = Laptop(await home.add("at-home"), token)
        assert (await server_of(at_home)).startswith("https://127.0.0.1:")
        assert await server_of(at_home, "--direct") == f"https://{ELASTIC_IP}:6443"  # for a machine without the VPN
        await at_home.run("kairos", "get-kubeconfig", "--merge")
        await away.plug(at_home.machine)
        listed = await eventually(lambda: at_home.run("k3s", "kubectl", "get", "nodes", "--output=json"), TIMEOUT)
        nodes = json.loads(listed.stdout)["items"]
        assert sorted(each["metadata"]["name"] for each in nodes) == ["far", "master"]
