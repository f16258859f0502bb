"""On real Kubernetes at two named sites, each site has its own DNS."""

import asyncio
import json
import shlex
import time

import pytest

from kairos_testing.agents import Agent, Network, until
from kairos_testing.kubernetes import Kubectl, selected_distribution
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import eventually, is_ready
from kairos_testing.lab import Lab, LabError
from kairos_testing.lab.internet import Internet
from tests.system.real_cluster import TIMEOUT, are_ready, logs_on_failure

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.kubernetes, pytest.mark.timeout(1800)]

SYSTEM = "--namespace=kube-system"
MASTER = "home-1"

OUTAGE = 65
"""Seconds without the line. Kubernetes marks the Nodes behind it as not Ready after 50 s."""

LOOKUPS = """while sleep 1; do
    timeout 3 nslookup -type=a kubernetes.default.svc.cluster.local. >/dev/null 2>&1 && echo ok || echo failed
done"""


async def start_cluster(sites, names):
    """Start a machine for each name, which begins with that of its site. Return the agents by name, and kubectl."""
    distribution = await asyncio.to_thread(selected_distribution)
    network = Network.new(len(names))
    engine = {"sections": distribution.sections(elects=False), "plugins": {"engine": distribution.engine}}
    agents = {}
    for name in names:
        agent = agents[name] = Agent(await sites[site_of(name)].add(name))
        role = "master" if name == MASTER else "worker"
        agent.configure(network.cloud_config(disable_dht=False, role=role, site=site_of(name), **engine))
        await distribution.install(agent.machine)
        await agent.start()
    await until(list(agents.values()), are_ready, TIMEOUT, "Kubernetes is ready")
    return agents, Kubectl(agents[MASTER].machine, distribution.admin_kubeconfig)


def site_of(node):
    return node.partition("-")[0]


async def start_lookups(kubectl):
    container = {"name": "main", "image": BUSYBOX, "imagePullPolicy": "Never", "command": ["sh", "-c", LOOKUPS]}
    container["resources"] = {"requests": {"cpu": "200m"}}
    template = {"metadata": {"labels": {"app": "lookups"}}, "spec": {"containers": [container]}}
    spec = {"selector": {"matchLabels": {"app": "lookups"}}, "template": template}
    await kubectl.apply({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "lookups"}, "spec": spec})


def lookups(agent):
    """Return the results so far, from the node's disk: kubectl cannot reach a site that is cut off."""
    logs = agent.machine.path("/var/log/pods").glob("default_lookups-*/main/0.log")
    words = [line.rpartition(" ")[2] for log in logs for line in log.read_text().splitlines()]
    return [word for word in words if word in ("ok", "failed")]


async def until_dns_works(agents):
    before = {agent.name: len(lookups(agent)) for agent in agents}

    async def check():
        for agent in agents:
            if (last := lookups(agent)[before[agent.name] :][-8:]) != ["ok"] * 8:
                raise LabError(f"the last lookups on {agent.name} are {last}")

    await eventually(check, TIMEOUT)


async def until_each_site_has_a_pod(kubectl, workers):
    """Return the nodes of CoreDNS' pods, once Kairos has no reason to move them."""

    async def check():
        pods = (await kubectl.get("pods", SYSTEM, "--selector=k8s-app=kube-dns"))["items"]
        pods = [pod for pod in pods if "deletionTimestamp" not in pod["metadata"]]
        final = [pod for pod in pods if is_ready(pod) and "nodeAffinity" in pod["spec"].get("affinity", {})]
        nodes = sorted(pod["spec"]["nodeName"] for pod in final)
        if final != pods or list(map(site_of, nodes)) != ["home", "shop"] or not set(nodes) <= set(workers):
            raise LabError(f"CoreDNS is ready on {nodes}")
        return nodes

    return await eventually(check, TIMEOUT)


async def drain_and_uncordon_the_shop(kubectl, node):
    """Leave both pods of CoreDNS at home, as a long outage does."""
    await kubectl.run("cordon", "shop-1", "shop-2")
    await kubectl.run("drain", node, "--pod-selector=k8s-app=kube-dns", timeout=TIMEOUT)
    await kubectl.run("uncordon", "shop-1", "shop-2")


async def assert_dns_works_without(site, agents):
    before = {agent.name: len(lookups(agent)) for agent in agents}
    site.modem.cut()
    await asyncio.sleep(OUTAGE)
    for agent in agents:
        results = lookups(agent)[before[agent.name] :]
        print(f"{agent.name}: {results.count('failed')} of {len(results)} lookups failed")
        assert len(results) > OUTAGE / 3
        assert "failed" not in results
    site.modem.restore()


async def until_notes(master, count):
    async def check():
        output = await master.run("kairos", "doctor", "--json", check=False, timeout=TIMEOUT)
        notes = [each for each in json.loads(output.stdout) if each["code"] == "dns-crosses-sites"]
        if len(notes) != count:
            raise LabError(f"the notes are {notes}")
        return notes

    return await eventually(check, TIMEOUT)


async def assert_a_removed_field_is_left_to_the_user(kubectl):
    await kubectl.run("patch", SYSTEM, "service/kube-dns", '--patch={"spec": {"trafficDistribution": null}}')
    (note,) = await until_notes(kubectl.machine, 1)
    assert "trafficDistribution" not in (await kubectl.get("service", "kube-dns", SYSTEM))["spec"]
    await kubectl.run(*shlex.split(note["commands"][0])[1:])
    await until_notes(kubectl.machine, 0)


async def test_dns_survives_the_loss_of_a_sites_only_pod_and_an_outage_of_the_line(forks):
    async with Lab(forks=forks, containers=True) as lab, logs_on_failure(lab):
        internet = await Internet.start(lab)
        sites = {"home": await internet.add_site(), "shop": await internet.add_site(lan="192.168.2")}
        workers, kubectl = await start_cluster(sites, [MASTER, "home-2", "shop-1", "shop-2"])
        del workers[MASTER]
        await eventually(lambda: start_lookups(kubectl), TIMEOUT)
        _, at_shop = await until_each_site_has_a_pod(kubectl, workers)
        await drain_and_uncordon_the_shop(kubectl, at_shop)
        _, at_shop = await until_each_site_has_a_pod(kubectl, workers)
        await until_dns_works(workers.values())

        began = time.monotonic()
        await workers.pop(at_shop).machine.power_off()
        await until_dns_works(workers.values())
        recovery = time.monotonic() - began
        print(f"eight lookups in a row have succeeded {recovery:.0f} s after the power cut")
        assert recovery < 120

        await until_each_site_has_a_pod(kubectl, workers)
        await until_dns_works(workers.values())
        await assert_dns_works_without(sites["shop"], workers.values())
        await assert_a_removed_field_is_left_to_the_user(kubectl)
