"""On a real cluster with Traefik, each broken application is one finding, and working ones are none."""

import asyncio
import json
import shlex
from contextlib import asynccontextmanager, closing

import pytest

from kairos_app.api.client import ApiClient
from kairos_testing.agents import SOCKET, Network, launch, until
from kairos_testing.kubernetes import K3sRelease, Kubectl
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.ingress import ingress_object
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from tests.system.applications.test_application_table import application
from tests.system.engines import distribution_with_addons, provide_ingress
from tests.system.real_cluster import TIMEOUT, are_ready, kairos, logs_on_failure

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(2400),
]

ONLY_HTTPS = {
    "traefik.ingress.kubernetes.io/router.entrypoints": "websecure",
    "traefik.ingress.kubernetes.io/router.tls": "true",
}
REASONS = {
    "Deployment default/mqtt": "exit code 3",
    "CronJob default/dump": "BackoffLimitExceeded",
    "blog.example.org": "answers with the status 502",
    "secure.example.org": "answers with the status 502",
}

MISSING_CHART = {
    "apiVersion": "helm.cattle.io/v1",
    "kind": "HelmChart",
    "metadata": {"name": "missing", "namespace": "kube-system"},
    "spec": {"chart": "https://%{KUBERNETES_API}%/static/charts/missing.tgz"},
}


def ingress(name, service, annotations=None):
    item = ingress_object(service, f"{name}.example.org")
    item["metadata"] |= {"name": name, "annotations": annotations or {}}
    return item


def objects():
    """The Service `blog` leads to a port on which the shop does not listen."""
    wrong_port = {"selector": {"app": "shop"}, "ports": [{"port": 80, "targetPort": 8081}]}
    container = {"name": "main", "image": BUSYBOX, "imagePullPolicy": "Never", "command": ["sh", "-c", "exit $CODE"]}
    pod = {"containers": [container | {"env": [{"name": "CODE", "value": "1"}]}], "restartPolicy": "Never"}
    schedule = {"schedule": "* * * * *", "jobTemplate": {"spec": {"backoffLimit": 0, "template": {"spec": pod}}}}
    return [
        *application("shop")[1:],
        application("blog", service=wrong_port)[1],
        application("mqtt", command=["sh", "-c", "exit 3"])[2],
        ingress("shop", "shop"),
        ingress("blog", "blog"),
        ingress("secure", "blog", ONLY_HTTPS),
        ingress("quiet", "blog", {"kairos.io/probe": "false"}),
        {"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "dump"}, "spec": schedule},
    ]


async def until_found(agent, reasons):
    """Wait until the agent has one finding with each of these subjects and reasons, and no other outage."""

    def outages(seen):
        return {each["subject"]: each for each in seen if each["check"] in ("outages", "workloads")}

    async def check():
        found = outages(await asyncio.to_thread(client.get, "doctor"))
        if found.keys() != reasons.keys() or any(words not in found[key]["message"] for key, words in reasons.items()):
            await asyncio.sleep(5)
            raise LabError(json.dumps(found, indent=1))
        return found

    with closing(ApiClient(f"unix://{agent.machine.path(SOCKET)}")) as client:
        return await eventually(check, TIMEOUT)


@asynccontextmanager
async def one_machine(distribution, forks):
    async with Lab(1, forks=forks, containers=True) as lab, logs_on_failure(lab):
        [node] = lab.machines
        await distribution.install(node)
        sections = distribution.sections(elects=False)
        [agent] = await launch([node], Network.new(1), sections=sections, plugins={"engine": distribution.engine})
        await until([agent], are_ready, TIMEOUT, "Kubernetes is ready")
        yield agent, Kubectl(node, distribution.admin_kubeconfig)


async def test_a_crash_loop_a_failed_cron_job_and_a_bad_gateway_are_found(forks):
    distribution = await distribution_with_addons()
    async with one_machine(distribution, forks) as (agent, kubectl):
        node = agent.machine
        await eventually(lambda: kubectl.apply(*objects()), TIMEOUT)
        await provide_ingress(distribution, kubectl)

        found = await until_found(agent, REASONS)
        print(*(f"{each['message']} -> {each['remedy']}" for each in found.values()), sep="\n")
        assert all(each["verdict"] == "note" and each["kind"]["notifies_as_note"] for each in found.values())
        assert await kairos(node, "open", "secure.example.org", "--no-open") == "https://secure.example.org\n"

        await kubectl.run("set", "env", "cronjob/dump", "CODE=0")
        for finding in found.values():  # the Job that the first command for the CronJob names may be replaced by now
            await kubectl.run(*shlex.split(finding["commands"][-1])[1:])
        await kubectl.run("patch", "service", "blog", '--patch={"spec": {"ports": [{"port": 80, "targetPort": 8080}]}}')
        await kubectl.run("scale", "deployment/mqtt", "--replicas=0")
        await until_found(agent, {})


async def test_a_failing_chart_is_found_and_no_application_is_ready_without_traefik(forks):
    distribution = await distribution_with_addons()
    if not isinstance(distribution, K3sRelease):
        pytest.skip("not run: only k3s installs Traefik with a HelmChart")
    async with one_machine(distribution, forks) as (agent, kubectl):

        async def require_state(state):
            rows = json.loads(await kairos(agent.machine, "open", "--json"))
            if [each["state"] for each in rows] != [state]:
                await asyncio.sleep(5)
                raise LabError(json.dumps(rows, indent=1))

        await eventually(lambda: kubectl.apply(*application("shop")[1:], ingress("shop", "shop")), TIMEOUT)
        await provide_ingress(distribution, kubectl)
        await eventually(lambda: require_state("ready"), TIMEOUT)

        await kubectl.run("delete", "helmchart", "traefik", "--namespace", "kube-system", "--wait=false")
        await kubectl.apply(MISSING_CHART)
        await eventually(lambda: require_state("down"), TIMEOUT)
        reasons = {"shop.example.org": "no ingress controller runs", "Job kube-system/helm-install-missing": "pod "}
        await until_found(agent, reasons)
