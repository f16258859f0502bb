"""On real Kubernetes, DNS and Traefik get pods on two nodes, and the laptop says what a loss would stop."""

import json

import pytest

from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.ingress import install_traefik
from kairos_testing.kubernetes.kubectl import eventually, is_ready
from kairos_testing.lab import LabError
from kairos_testing.volumes import claim_object
from tests.system.real_cluster import KEY, TIMEOUT, cluster_of

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.kubernetes, pytest.mark.timeout(2400)]

SYSTEM = "--namespace=kube-system"
CONTAINER = {"name": "main", "image": BUSYBOX, "imagePullPolicy": "Never", "command": ["sleep", "9999"]}


async def until_spread(kubectl, selector):
    async def check():
        pods = (await kubectl.get("pods", SYSTEM, f"--selector={selector}"))["items"]
        if len(nodes := {pod["spec"].get("nodeName") for pod in pods if is_ready(pod)}) != 2:
            raise LabError(f"the ready pods with {selector} are on {nodes}")

    await eventually(check, TIMEOUT)


async def until_traefik_has(kubectl, replicas):
    """Wait for a count that has no field manager."""

    async def check():
        found = await kubectl.get("deployment", "traefik", SYSTEM, "--show-managed-fields")
        fields = [each["fieldsV1"].get("f:spec", {}) for each in found["metadata"]["managedFields"]]
        if found["spec"]["replicas"] != replicas or any("f:replicas" in each for each in fields):
            raise LabError(f"Traefik has {found['spec']['replicas']} replicas, and the fields {fields}")

    await eventually(check, TIMEOUT)


async def doctor(laptop, *words):
    """Return the findings, whatever their verdicts."""
    output = await laptop.run("kairos", "doctor", *words, env=KEY, check=False, timeout=TIMEOUT)
    assert output.stdout, output.stderr
    return output.stdout


async def until_notes(laptop, holds, *words):
    """Return the notes of `kairos doctor` by code, once they satisfy a condition."""

    async def check():
        findings = json.loads(await doctor(laptop, *words, "--json"))
        notes = {each["code"]: each for each in findings if each["check"] == "machine loss"}
        if not holds(notes):
            raise LabError(f"the notes are {notes}")
        return notes

    return await eventually(check, TIMEOUT)


async def install_traefik_with_helm(kubectl):
    """Apply the Deployment as Helm 4 does. Return the arguments of kubectl that do so again, as in an upgrade."""
    await install_traefik(kubectl)
    present = await kubectl.get("deployment", "traefik", SYSTEM)
    await kubectl.run("delete", "deployment", "traefik", SYSTEM)
    metadata = {"name": "traefik", "namespace": "kube-system"}
    wanted = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": present["spec"]}
    kubectl.machine.path("/run/tmp/traefik.json").write_text(json.dumps(wanted))
    words = ("apply", "--server-side", "--validate=false", "--field-manager=helm", "--filename=/run/tmp/traefik.json")
    await kubectl.run(*words)
    return words


def stateful_set(name, **pod):
    template = {"metadata": {"labels": {"app": name}}, "spec": {"containers": [CONTAINER], **pod}}
    spec = {"selector": {"matchLabels": {"app": name}}, "template": template}
    return {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": spec}


async def test_dns_and_traefik_are_spread_and_the_laptop_names_the_remaining_risks(forks):
    async with cluster_of(forks, 3, elects=False) as cluster:
        kubectl = cluster.kubectl
        laptop = cluster.laptop
        upgrade = await install_traefik_with_helm(kubectl)
        volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "db"}}]
        await kubectl.apply(claim_object("db"), stateful_set("db", volumes=volumes), stateful_set("queue"))
        await until_spread(kubectl, "k8s-app=kube-dns")
        await until_spread(kubectl, "app.kubernetes.io/name=traefik")

        await until_traefik_has(kubectl, 2)
        await kubectl.run(*upgrade)  # it would fail with a conflict if the count had another manager
        await until_traefik_has(kubectl, 2)

        await kubectl.run("scale", SYSTEM, "deployment/traefik", "deployment/coredns", "--replicas=1")
        codes = {"loss-of-only-master", "loss-stops-dns", "loss-stops-ingress", "loss-of-volume", "loss-of-statefulset"}
        codes.add("loss-breaks-service")  # the lab's own workload has a pod on each node
        notes = await until_notes(laptop, lambda notes: notes.keys() == codes and is_explained(notes))

        await kubectl.run(*notes["loss-stops-dns"]["commands"][0].split()[1:])
        await until_notes(laptop, lambda notes: notes.keys() == codes - {"loss-stops-dns"})
        old = (await kubectl.get("pod", "queue-0"))["metadata"]["uid"]
        await kubectl.run(*notes["loss-of-statefulset"]["commands"][0].split()[1:])
        assert (await eventually(lambda: kubectl.get("pod", "queue-0"), TIMEOUT))["metadata"]["uid"] != old
        assert (await kubectl.get("deployment", "traefik", SYSTEM))["spec"]["replicas"] == 1


def is_explained(notes):
    return notes["loss-stops-ingress"]["message"].endswith("its replicas are set to 1")
