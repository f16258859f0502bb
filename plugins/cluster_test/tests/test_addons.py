"""A check is not skipped if its subject should be there."""

import asyncio

import pytest
from kairos_cluster_test import checks, manifests
from kairos_cluster_test.addons import find_missing_addons
from kairos_cluster_test.namespace import Namespace
from kairos_cluster_test.report import Check, Report
from kairos_cluster_test.survey import survey_cluster

NO_IMAGE = {
    "phase": "Pending",
    "containerStatuses": [{"state": {"waiting": {"reason": "ErrImagePull", "message": "no such host"}}}],
}
READY = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
DONE = {"phase": "Succeeded"}

JOB = "helmcharts.helm.cattle.io/chart"
TRAEFIK = "app.kubernetes.io/name=traefik"


class Cluster:
    """The reading part of a client, with one Node."""

    def __init__(self, *objects):
        self.objects = [item("Node", "node-1"), *objects]

    async def get(self, kind, _namespace, name):
        return next((each for each in await self.list(kind) if each["metadata"]["name"] == name), None)

    async def list(self, kind, selector="", **_):
        return [each for each in self.objects if kind.endswith(each["kind"]) and selector in ("", each["label"])]

    async def scan(self, kind):
        for each in await self.list(kind):
            yield each


def item(kind, name, label="", status=None, **spec):
    metadata = {"name": name, "namespace": "kube-system"}
    return {"kind": kind, "metadata": metadata, "label": label, "spec": spec, "status": status or {}}


CHART = item("HelmChart", "traefik")
CLASS = item("IngressClass", "traefik", controller="traefik.io/ingress-controller")
BROKEN_JOB = item("Pod", "helm-install-traefik-x", f"{JOB}=traefik", NO_IMAGE)


@pytest.mark.parametrize(
    ("objects", "check", "message"),
    [
        ([CHART], "ingress", "k3s should run Traefik, but it has no pod"),
        ([CHART, BROKEN_JOB, item("Pod", "crd", f"{JOB}=traefik-crd", NO_IMAGE)], "ingress", "pod crd: ErrImagePull"),
        ([CHART, BROKEN_JOB, item("Pod", "crd", f"{JOB}=traefik-crd", DONE)], "ingress", "traefik-x: ErrImagePull"),
        ([CHART, item("Pod", "job", f"{JOB}=traefik", READY)], "ingress", "the pod job: it is still running"),
        ([CHART, CLASS, item("Pod", "a", TRAEFIK, NO_IMAGE)], "ingress", "Traefik is not ready"),
        (
            [
                *(CHART, CLASS, item("Pod", "a", TRAEFIK, READY)),
                item("Pod", "svclb", "svccontroller.k3s.cattle.io/svcname=traefik", NO_IMAGE),
            ],
            "ingress",
            "load balancer is not ready",
        ),
        ([item("Addon", "traefik")], "ingress", "has not applied its manifest traefik.yaml"),
        ([item("Addon", "local-storage")], "storage", "has not applied its manifest local-storage.yaml"),
        ([item("Addon", "coredns")], "dns", "has not applied its manifest coredns.yaml"),
        ([item("Pod", "coredns-x", "k8s-app=kube-dns", NO_IMAGE)], "dns", "coredns-x: ErrImagePull: no such host"),
    ],
)
async def test_an_addon_that_does_not_run_yet_is_named_with_the_reason(objects, check, message):
    [failure] = await find_missing_addons(Cluster(*objects))
    assert failure.check == check
    assert message in failure.message


@pytest.mark.parametrize(
    "objects",
    [
        pytest.param([], id="disabled"),
        pytest.param([item("Addon", name, checksum="1") for name in ("traefik", "local-storage")], id="deleted"),
        pytest.param([CHART, BROKEN_JOB, item("IngressClass", "nginx", controller="k8s.io/nginx")], id="replaced"),
        pytest.param([CHART, CLASS, item("Pod", "a", TRAEFIK, NO_IMAGE), item("Pod", "b", TRAEFIK, READY)], id="runs"),
    ],
)
async def test_no_other_addon_is_waited_for(objects):
    assert await find_missing_addons(Cluster(*objects)) == []


@pytest.mark.parametrize("sign", [item("Addon", "coredns", checksum="1"), item("Pod", "a", "k8s-app=kube-dns", READY)])
async def test_a_dns_that_has_lost_its_service_is_tested(sign):
    assert Check.DNS in (await survey_cluster(Cluster(), {})).skipped
    assert Check.DNS not in (await survey_cluster(Cluster(sign), {})).skipped


async def wait_for_addons(cluster, timeout):
    options = manifests.Options(image="images.invalid/busybox", timeout=timeout)
    survey = await survey_cluster(cluster, {})
    report = Report(survey.nodes, survey.skipped)
    await checks.Checks(Namespace(cluster, options), survey, options, report)._wait_for_addons()
    return report.to_json()


async def test_a_test_fails_if_traefik_is_never_installed():
    report = await wait_for_addons(Cluster(CHART, BROKEN_JOB), timeout=0)
    assert not report["passed"]
    assert [each["check"] for each in report["failures"]] == ["ingress"]
    assert "ingress" not in report["skipped"]


async def test_a_test_waits_for_traefik_and_then_checks_the_ingress(monkeypatch):
    monkeypatch.setattr(checks, "ADDON_POLL", 0)
    cluster = Cluster(CHART, BROKEN_JOB)
    waiting = asyncio.create_task(wait_for_addons(cluster, timeout=60))
    await asyncio.sleep(0)
    assert not waiting.done()
    cluster.objects += [CLASS, item("Pod", "a", TRAEFIK, READY)]
    report = await waiting
    assert report["passed"]
    assert "ingress" not in report["skipped"]


@pytest.mark.parametrize(("addresses", "is_skipped"), [([], True), ([{"ip": "10.1.0.1"}], False)])
async def test_the_ingress_is_tested_if_a_controller_that_is_gone_has_served_one(addresses, is_skipped):
    cluster = Cluster(item("Ingress", "shop", status={"loadBalancer": {"ingress": addresses}}))
    assert (Check.INGRESS in (await survey_cluster(cluster, {})).skipped) is is_skipped
