"""Predictions of where the scheduler may put a pod."""

import pytest

from kairos_sdk.kubernetes.resources import requests_of, thousandths_of
from kairos_sdk.kubernetes.scheduling import Demand, Scheduler, may_run

NODE = {"metadata": {"name": "pi-1", "labels": {"disk": "ssd", "cores": "4"}}}
GPU = {"key": "gpu", "value": "yes", "effect": "NoSchedule"}


def requiring(*terms):
    required = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}
    return {"affinity": {"nodeAffinity": required}}


def term(*rules, kind="matchExpressions"):
    words = map(str.split, rules)
    return {kind: [{"key": key, "operator": operator, "values": values} for key, operator, *values in words]}


@pytest.mark.parametrize(
    ("pod", "expected"),
    [
        ({}, True),
        ({"nodeSelector": {"disk": "ssd"}}, True),
        ({"nodeSelector": {"disk": "ssd", "zone": "a"}}, False),
        (requiring(term("disk In hdd ssd", "zone NotIn a", "disk Exists", "zone DoesNotExist")), True),
        (requiring(term("disk In ssd", "disk DoesNotExist")), False),
        (requiring(term("disk NotIn ssd"), term("cores Gt 3", "cores Lt 5")), True),
        (requiring(term("cores Gt 4"), term("disk Lt 4"), term("zone Lt 4"), term("zone Exists"), {}), False),
        (requiring(term("metadata.name In pi-1", kind="matchFields")), True),
        (requiring(term("metadata.name In pi-2", kind="matchFields")), False),
    ],
)
def test_selectors_and_required_affinity(pod, expected):
    assert may_run(pod, NODE) is expected


@pytest.mark.parametrize(
    ("spec", "toleration", "expected"),
    [
        ({"taints": [GPU]}, GPU, True),
        ({"taints": [GPU]}, {"operator": "Exists"}, True),
        ({"taints": [GPU]}, {"key": "gpu", "value": "no"}, False),
        ({"taints": [GPU]}, {"key": "gpu", "operator": "Exists", "effect": "NoExecute"}, False),
        ({"taints": [GPU | {"effect": "PreferNoSchedule"}]}, {"key": "other"}, True),
        ({"unschedulable": True}, GPU, False),
    ],
)
def test_taints(spec, toleration, expected):
    assert may_run({"tolerations": [toleration]}, NODE | {"spec": spec}) is expected


def limited(name, amount="1"):
    return [{"resources": {"limits": {"cpu": "1", name: amount}}}]


@pytest.mark.parametrize(
    ("pod", "expected"),
    [
        ({"containers": limited("nvidia.com/gpu")}, True),
        ({"containers": limited("coral.ai/tpu")}, False),
        ({"containers": limited("coral.ai/tpu", "0")}, True),
        ({"containers": limited("gpu.intel.com/i915")}, False),
        ({"containers": limited("nvidia.com/gpu"), "initContainers": limited("coral.ai/tpu")}, False),
        ({"containers": limited("hugepages-2Mi", "4Mi")}, False),
    ],
)
def test_a_node_must_have_the_devices_of_a_pod(pod, expected):
    allocatable = {"nvidia.com/gpu": "1", "gpu.intel.com/i915": "0", "hugepages-2Mi": "0"}
    assert may_run(pod, NODE | {"status": {"allocatable": allocatable}}) is expected
    assert may_run(pod, NODE | {"status": {}})


def test_a_node_that_is_not_ready_takes_no_pod():
    node = NODE | {"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}
    assert not may_run({"tolerations": [{"operator": "Exists"}]}, node)


def test_a_node_name_overrides_a_cordon_and_excludes_other_nodes():
    assert may_run({"nodeName": "pi-1"}, NODE | {"spec": {"unschedulable": True}})
    assert not may_run({"nodeName": "pi-2"}, NODE)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("250m", 250),
        ("1.5", 1500),
        (2, 2000),
        ("1Ki", 1024_000),
        ("1k", 10**6),
        ("2e3", 2 * 10**6),
        ("1E", 10**21),
        ("1n", 1),
    ],
)
def test_quantities(text, expected):
    assert thousandths_of(text) == expected


@pytest.mark.parametrize("text", ["", "1x", "-1", "1e999999999", "9" * 5000, None], ids=range(6))
def test_an_invalid_or_huge_quantity_is_refused(text):
    with pytest.raises(ValueError, match="not a quantity"):
        thousandths_of(text)


def using(cpu, field="requests", **more):
    return {"resources": {field: {"cpu": cpu}}, **more}


@pytest.mark.parametrize(
    ("spec", "cpu"),
    [
        ({"containers": [using(1), using(2, "limits")]}, 3),
        ({"containers": [using(1)], "initContainers": [using(4), using(2)]}, 4),
        ({"containers": [using(1)], "initContainers": [using(2, restartPolicy="Always")]}, 3),
        ({"containers": [using(1)], "initContainers": [using(2, restartPolicy="Always"), using(4)]}, 6),
        ({"containers": [using(1)], "initContainers": [using(4), using(2, restartPolicy="Always")]}, 4),
        ({"containers": [using(1)], "overhead": {"cpu": 1}, **using(5)}, 6),
        ({"containers": [{}], **using(5, "limits")}, 5),
    ],
)
def test_the_requests_of_a_pod(spec, cpu):
    assert requests_of(spec) == {"cpu": 1000 * cpu, "pods": 1000}


HOST = "kubernetes.io/hostname"
NODES = {
    name: {
        "metadata": {"name": name, "labels": {HOST: name, **({"zone": zone} if zone else {})}},
        "status": {"allocatable": {"cpu": "2", "memory": "1Gi", "pods": "3"}},
    }
    for name, zone in (("a", "east"), ("b", "east"), ("c", "west"), ("d", ""))
}


def pod(app, namespace="shop", is_running=True, **spec):
    return Demand.of(app, namespace, {"metadata": {"labels": {"app": app}}, "spec": spec}, is_running=is_running)


def rule(kind, app, key=HOST, **more):
    term = {"labelSelector": {"matchLabels": {"app": app} if app else {}}, "topologyKey": key, **more}
    return {kind: {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}


def avoiding(*arguments, **more):
    return rule("podAntiAffinity", *arguments, **more)


def port(number, **more):
    return [{"ports": [{"hostPort": number, **more}]}]


def objections(wanted, on_a):
    scheduler = Scheduler(wanted, NODES, {"team": {"tier": "test"}})
    for each in on_a:
        scheduler.add(each, "a")
    return {name: scheduler.objection(name) for name in NODES}


@pytest.mark.parametrize(
    ("wanted", "on_a", "allowed"),
    [
        ([pod("db", containers=[using(1)])], [pod("web", containers=[using(1)])], "abcd"),
        ([pod("db", containers=[using("1001m")])], [pod("web", containers=[using(1)])], "bcd"),
        (
            [pod("db", containers=[using(1)]), pod("cache", containers=[using(1)])],
            [pod("web", containers=[using(1)])],
            "bcd",
        ),
        ([pod(name, is_running=False, containers=[using(2)]) for name in "xy"], [], "abcd"),
        ([pod("db")], [pod("web")] * 3, "bcd"),
        ([pod("db", containers=[{"resources": {"limits": {"example.com/gpu": 1}}}])], [], ""),
        ([pod("db", containers=port(80))], [pod("web", containers=port(80, hostIP="10.0.0.1"))], "bcd"),
        (
            [pod("db", containers=port(80, hostIP="10.0.0.2"))],
            [pod("web", containers=port(80, hostIP="10.0.0.1"))],
            "abcd",
        ),
        ([pod("db", containers=port(80))], [pod("web", containers=port(80, protocol="UDP"))], "abcd"),
        ([pod("db", hostNetwork=True, containers=port(0, containerPort=80))], [pod("web", containers=port(80))], "bcd"),
        ([pod("db", affinity=avoiding("db"))], [pod("db")], "bcd"),
        ([pod("db", affinity=avoiding("db", "zone"))], [pod("db")], "cd"),
        ([pod("db")], [pod("web", affinity=avoiding("db", "zone"))], "cd"),
        ([pod("db", affinity=avoiding("db"))], [pod("db", "team")], "abcd"),
        ([pod("db", affinity=avoiding("db", namespaces=["team"]))], [pod("db", "team")], "bcd"),
        ([pod("db", affinity=avoiding("db", namespaceSelector={}))], [pod("db", "team")], "bcd"),
        (
            [pod("db", affinity=avoiding("db", namespaceSelector={"matchLabels": {"tier": "live"}}))],
            [pod("db", "team")],
            "abcd",
        ),
        ([pod("db", affinity=avoiding("", matchLabelKeys=["app"]))], [pod("web")], "abcd"),
        ([pod("db", affinity=avoiding("", mismatchLabelKeys=["app"]))], [pod("web")], "bcd"),
        ([pod("db", affinity=avoiding("web")), pod("web")], [], ""),
        ([pod("db", affinity=rule("podAffinity", "web", "zone"))], [pod("web")], "ab"),
        ([pod("db", affinity=rule("podAffinity", "web"))], [], ""),
        ([pod("db", affinity=rule("podAffinity", "db", "zone"))], [], "abc"),
        ([pod("db", affinity=rule("podAffinity", "db"))], [pod("db")], "a"),
        ([pod("db", affinity=rule("podAffinity", "web")), pod("web")], [], "abcd"),
    ],
)
def test_rules_that_depend_on_other_pods(wanted, on_a, allowed):
    assert "".join(name for name, why in objections(wanted, on_a).items() if not why) == allowed


def test_an_objection_names_the_workload_and_the_amounts():
    wanted = pod("db", containers=[{"resources": {"requests": {"memory": "2Gi"}}}])
    assert objections([wanted], [])["a"] == "db: insufficient memory: it requests 2048Mi, and 1024Mi is free"
