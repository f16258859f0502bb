"""On real Kubernetes, Kairos leaves CoreDNS to the tool that applies it, and drains a node that has a database."""

import json
import re
import time

import pytest

from kairos_sdk.engine import drain
from kairos_sdk.kubernetes.ownership import managers_of
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from tests.system.real_cluster import KEY, TIMEOUT, cluster_of, kairos

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.kubernetes, pytest.mark.timeout(1500)]

SYSTEM = "--namespace=kube-system"

SHUTDOWN = 25
"""Seconds that the database takes to stop."""


async def test_coredns_and_a_database_keep_their_own_rules(forks, monkeypatch):
    """One cluster serves all steps, since forming it takes most of the time."""
    async with cluster_of(forks, 2, elects=False, p2p={"dns": True}) as cluster:
        await hand_over_the_corefile(cluster)
        await start_database(cluster)
        await drain_for_maintenance(cluster, monkeypatch)
        await eventually(lambda: resolve_in_pod(cluster), TIMEOUT)
        await until_database_is_protected(cluster)
        output = await kairos(cluster.laptop, "node", "remove", cluster.workers[0].name, "--yes", "--ignore-budgets")
        assert "default/db-0 has the disruption budget db" in output
        assert len((await cluster.kubectl.get("nodes"))["items"]) == 1


async def hand_over_the_corefile(cluster):
    kubectl = cluster.kubectl

    async def with_names():
        found = await kubectl.get("configmap", "coredns", SYSTEM, "--show-managed-fields")
        if "kairos:53" not in found["data"]["Corefile"] or managers_of(found, "data", "Corefile"):
            raise LabError(f"the ConfigMap is {found}")
        return found["data"]["Corefile"]

    plain = re.sub(r".* # kairos-names\n", "", await eventually(with_names, TIMEOUT))
    await apply_corefile(kubectl, plain)
    [finding] = await until_findings(cluster, 1)
    assert "cannot resolve .kairos names: sync manages the Corefile" in finding["message"]
    assert (await kubectl.get("configmap", "coredns", SYSTEM))["data"]["Corefile"] == plain
    await apply_corefile(kubectl, plain + "\n".join(re.findall("'(.*?)'", finding["remedy"])))
    await until_findings(cluster, 0)
    await kubectl.run(
        "delete", "pods", SYSTEM, "--selector=k8s-app=kube-dns", "--wait=false"
    )  # they have the old block


async def apply_corefile(kubectl, text):
    """Apply it on the server, as Helm 4 does. That fails if the field has another manager."""
    wanted = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "coredns"}, "data": {"Corefile": text}}
    kubectl.machine.path("/run/coredns.json").write_text(json.dumps(wanted))
    flags = ("--server-side", "--validate=false", "--field-manager=sync", "--filename=/run/coredns.json")
    await kubectl.run("apply", SYSTEM, *flags)


async def until_findings(cluster, count):
    async def check():
        words = ("kairos", "doctor", cluster.masters[0].name, "--json")
        output = await cluster.laptop.run(*words, env=KEY, check=False, timeout=TIMEOUT)
        found = [each for each in json.loads(output.stdout) if each["check"] == "names in pods"]
        if len(found) != count:
            raise LabError(f"the findings are {found}")
        return found

    return await eventually(check, 120)


async def resolve_in_pod(cluster):
    await cluster.in_pod(cluster.masters[0], f"nslookup -type=a {cluster.workers[0].name}.kairos. | grep Name:")


async def start_database(cluster):
    script = f"trap 'sleep {SHUTDOWN}; exit' TERM; sleep 9999 & wait"
    pod = {
        "containers": [{"name": "db", "image": BUSYBOX, "imagePullPolicy": "Never", "command": ["sh", "-c", script]}],
        "nodeSelector": {"kubernetes.io/hostname": cluster.workers[0].name},
        "terminationGracePeriodSeconds": 1800,
    }
    selector = {"matchLabels": {"app": "db"}}
    database = {"selector": selector, "template": {"metadata": {"labels": {"app": "db"}}, "spec": pod}}
    budget = {"selector": selector, "minAvailable": 1}
    await cluster.kubectl.apply(
        {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": database},
        {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "db"}, "spec": budget},
    )
    await until_database_is_protected(cluster)


async def until_database_is_protected(cluster):
    async def check():
        if not (await cluster.kubectl.get("pdb", "db"))["status"]["currentHealthy"]:
            raise LabError("the database is not ready")

    await eventually(check, TIMEOUT)


async def drain_for_maintenance(cluster, monkeypatch):
    """Drain as a rollout does, but from this process, where a run of kubectl can be shorter than two minutes."""
    worker = cluster.workers[0].name
    plan = await kairos(cluster.laptop, "restart", "--reboot", worker, "--dry-run")
    assert "default/db-0 has the disruption budget db" in plan
    assert "default/db-0 may take 30 min to stop" in plan

    async def on_laptop(*argv, timeout, variables):
        done = await cluster.laptop.run(*argv, env=variables, check=False, timeout=timeout)
        return done.code, done.stdout, done.stderr

    monkeypatch.setattr(drain, "complete_program", on_laptop)
    monkeypatch.setattr(drain, "DRAIN_TIMEOUT", 8)
    command = (*cluster.kubectl.command, f"--kubeconfig={cluster.kubectl.kubeconfig}")
    with pytest.raises(drain.EngineError, match="resume --ignore-budgets"):
        await drain.Kubectl(command).drain_labelled(worker, "drained")
    began = time.monotonic()
    await drain.Kubectl(command, ignore_budgets=True).drain_labelled(worker, "drained")
    assert time.monotonic() - began > SHUTDOWN
    await drain.Kubectl(command).uncordon(worker, "drained")
