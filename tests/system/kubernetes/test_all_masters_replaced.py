"""New machines replace all three masters of a real Kubernetes, while an application is in use."""

import itertools
import sys

import pytest

from kairos_sdk.kubernetes import probes
from kairos_testing.agents import CONFIG, Agent, until
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from tests.system.real_cluster import TIMEOUT, are_ready, cluster_of, kairos

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(2400),
]

PORT = 30080
LONGEST_GAP = 45
ANSWERS = "/run/answers"
VISITOR = f"""
import sys, time, urllib.request
addresses = sys.argv[1:]
while True:
    try:
        urllib.request.build_opener(urllib.request.ProxyHandler({{}})).open(f"http://{{addresses[0]}}:{PORT}", None, 1)
    except OSError:
        addresses.append(addresses.pop(0))
        time.sleep(0.1)
        continue
    with open("{ANSWERS}", "a") as file:
        print(time.monotonic(), file=file)
    time.sleep(1)
"""
"""Requests the page every second. Like a browser, it tries the next address if one fails."""


def application():
    labels = {"app": "shop"}
    pod = {
        "containers": [{**probes.server_container(BUSYBOX, 80), "imagePullPolicy": "Never"}],
        "terminationGracePeriodSeconds": 1,
        "tolerations": [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}],
    }
    template = {"metadata": {"labels": labels}, "spec": pod}
    deployment = {"replicas": 2, "selector": {"matchLabels": labels}, "template": template}
    service = {"type": "NodePort", "selector": labels, "ports": [{"port": 80, "nodePort": PORT}]}
    return (
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "shop"}, "spec": deployment},
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "shop"}, "spec": service},
    )


async def identities(cluster):
    objects = (await cluster.kubectl.get("deployments,daemonsets,services"))["items"]
    return {await cluster.uid(), *(each["metadata"]["uid"] for each in objects)}


def are_masters(seen):
    return are_ready(seen) and all((each["me"]["role"] or "").startswith("master") for each in seen)


async def test_the_application_and_its_objects_outlive_all_three_masters(forks):
    async with cluster_of(forks, 3, masters=3) as cluster:
        laptop = cluster.laptop
        first = list(cluster.masters)
        new = [Agent(await cluster.lab.add(f"new-{number}")) for number in range(3)]
        await cluster.kubectl.apply(*application())
        before = await identities(cluster)
        await laptop.start(sys.executable, "-c", VISITOR, *(each.machine.ipv4 for each in (*first, *new)))

        def answers():
            file = laptop.path(ANSWERS)
            return [float(line) for line in file.read_text().split()] if file.exists() else []

        async def answers_again(count):
            if len(answers()) <= count:
                raise LabError("the application does not answer")

        await eventually(lambda: answers_again(0), TIMEOUT)
        config = first[0].machine.path(CONFIG).read_text()
        for old, successor in zip(first, new, strict=True):
            await cluster.distribution.install(successor.machine)
            successor.configure(config)
            await successor.start()
            await until([successor], are_ready, TIMEOUT, "the new machine")
            await kairos(laptop, "role", "spare", successor.name)
            await kairos(laptop, "node", "remove", old.name, "--yes")
            await old.machine.power_off()
            cluster.masters = [successor if each is old else each for each in cluster.masters]
            await until(cluster.masters, are_masters, TIMEOUT, "three masters")
            assert "kubeadm join failed" not in (successor.machine.directory / "log/kairos.log").read_text()

        for agent in new:
            await agent.stop()
        for agent in new:
            await agent.start()
        await until(new, are_masters, TIMEOUT, "the masters after a restart")
        await cluster.connect()
        await cluster.until_working()
        assert await identities(cluster) == before
        nodes = (await cluster.kubectl.get("nodes", "--selector=node-role.kubernetes.io/control-plane"))["items"]
        assert [each["metadata"]["name"] for each in nodes] == [each.name for each in new]
        count = len(answers())
        await eventually(lambda: answers_again(count), TIMEOUT)
        gap = max(later - earlier for earlier, later in itertools.pairwise(answers()))
        print(f"{count} answers; the longest gap is {gap:.1f} s")
        assert gap <= LONGEST_GAP
