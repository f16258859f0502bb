"""Budgets and grace periods: what a plan says about them, and how long a drain waits."""

import json
from datetime import UTC, datetime, timedelta

import pytest

from kairos_core import EngineError
from kairos_sdk.engine import drain
from kairos_sdk.kubernetes.drain_obstacles import MAX_LINES, describe_obstacles

SLOW = 'error: error when waiting for pod "db" to terminate: global timeout reached: 2m0s'
REFUSED = "error: Cannot evict pod as it would violate the pod's disruption budget."


def pod(name="db", *, ready="True", phase="Running", grace=30, seconds_left=None, **metadata):
    if seconds_left is not None:
        metadata["deletionTimestamp"] = f"{datetime.now(UTC) + timedelta(seconds=seconds_left):%Y-%m-%dT%H:%M:%SZ}"
    return {
        "metadata": {"namespace": "shop", "name": name, "uid": name, "labels": {"app": "db"}, **metadata},
        "spec": {"nodeName": "a", "terminationGracePeriodSeconds": grace},
        "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]},
    }


def budget(allowed=0, healthy=1, **spec):
    return {
        "metadata": {"namespace": "shop", "name": "primary"},
        "spec": {"selector": {"matchLabels": {"app": "db"}}, **spec},
        "status": {"disruptionsAllowed": allowed, "currentHealthy": healthy, "desiredHealthy": 1},
    }


@pytest.mark.parametrize(
    ("evicted", "budgets", "is_blocked"),
    [
        (pod(), [budget()], True),
        (pod(), [budget(allowed=1)], False),
        (pod(), [budget(allowed=1), budget(allowed=1)], True),  # kubernetes#75957
        (pod(), [budget(selector={})], True),
        (pod(), [budget(selector=None)], False),
        (pod(namespace="other"), [budget()], False),
        (pod(labels={}), [budget()], False),
        (pod(phase="Pending"), [budget()], False),
        (pod(seconds_left=10), [budget()], False),  # kubernetes#91141
        (pod(ownerReferences=[{"kind": "DaemonSet", "controller": True}]), [budget()], False),
        (pod(ready="False"), [budget()], False),
        (pod(ready="False"), [budget(healthy=0)], True),  # kubernetes#72320
        (pod(ready="False"), [budget(healthy=0, unhealthyPodEvictionPolicy="AlwaysAllow")], False),
    ],
)
def test_a_plan_names_a_budget_only_if_the_eviction_would_be_refused(evicted, budgets, is_blocked):
    assert ("primary" in "".join(describe_obstacles([evicted], budgets))) == is_blocked


def test_a_plan_names_long_grace_periods_and_stays_short():
    assert describe_obstacles([pod(grace=1800), pod("web")], [])[1:] == ["  a: shop/db may take 30 min to stop"]
    assert len(describe_obstacles([pod(grace=1800)] * 500, [budget()])) == MAX_LINES


class ScriptedKubectl:
    """Each run is the error of one `kubectl drain`, and the pods after it. With None, they cannot be listed."""

    def __init__(self):
        self.runs = []
        self.pods = []
        self.ready = "True"

    async def __call__(self, verb, noun, *_, timeout, variables):
        if verb == "drain":
            error, self.pods = self.runs.pop(0)
            return int(bool(error)), "", error
        if noun == "pods":
            return int(self.pods is None), json.dumps({"items": self.pods}), ""
        conditions = [{"type": "Ready", "status": self.ready if self.pods else "True"}]
        return 0, json.dumps({"metadata": {"name": "a"}, "status": {"conditions": conditions}}), ""


@pytest.fixture
def program(monkeypatch):
    scripted = ScriptedKubectl()
    monkeypatch.setattr(drain, "complete_program", scripted)
    monkeypatch.setattr(drain, "RETRY_PAUSE", 0)
    return scripted


STOPPING = pod(seconds_left=86400)


@pytest.mark.parametrize(
    "runs",
    [
        pytest.param([(SLOW, [STOPPING])] * 30 + [("", [])], id="for an hour"),
        pytest.param([(SLOW, []), ("", [])], id="gone at the timeout"),
        pytest.param([(SLOW, [STOPPING]), ("connection refused", None), ("", [])], id="the API server restarts"),
        pytest.param([(REFUSED, [STOPPING, pod("next")]), (REFUSED, [pod("next")]), ("", [])], id="one at a time"),
        pytest.param([(SLOW, [STOPPING]), (SLOW, [pod("new", seconds_left=86400)])], id="it tolerates the cordon"),
    ],
)
async def test_a_drain_waits_for_a_pod_within_its_grace_period(program, runs):
    program.runs = list(runs)
    await drain.Kubectl(()).drain_labelled("a", "label")
    assert program.runs == []


async def test_a_pod_that_outlasts_its_grace_period_ends_the_drain_and_no_budget_is_blamed(program):
    program.runs = [(SLOW, [STOPPING]), (SLOW, [pod(seconds_left=-120)])]
    with pytest.raises(EngineError, match=r'waiting for pod "db".* See: kubectl get pods'):
        await drain.Kubectl(()).drain_labelled("a", "label")


async def test_a_drain_does_not_wait_for_the_grace_period_on_a_node_that_has_died(program):
    program.runs = [(SLOW, [STOPPING])]
    program.ready = "Unknown"
    with pytest.raises(EngineError, match="its kubelet has stopped reporting"):
        await drain.Kubectl(()).drain_labelled("a", "label")


async def test_a_removal_reports_the_pod_that_it_waits_for(program):
    program.runs = [(SLOW, [STOPPING])]
    with pytest.raises(EngineError, match=r"^waiting for the pod shop/db to stop; its grace period ends at \S+$"):
        await drain.Kubectl(()).drain(drain.ClusterNode("a"))
