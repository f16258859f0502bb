"""A restore succeeds when the applications answer that were ready in its backup."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from kairos_fleet.workloads import applications
from kairos_fleet.workloads.restored import RestoredWorkloads

from kairos_core import Member, PeerId
from kairos_sdk.errors import OperationError

ON, OFF = (Member(PeerId(bytes([number]) * 32), node=name) for number, name in enumerate(("on", "off")))
READY = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
CRASHING = {"containerStatuses": [{"state": {"waiting": {"reason": "CrashLoopBackOff"}}}]}
UNSCHEDULED = {"conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}]}


def pod(owner, status, node="on"):
    reference = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": owner, "controller": True}
    metadata = {"namespace": "shop", "name": f"{owner}-0", "uid": owner, "ownerReferences": [reference]}
    return {"metadata": metadata, "spec": {"nodeName": node}, "status": status}


class Api:
    """An API server with pods and StatefulSets. Each list of the pods is the next of `lists`, until the last."""

    def __init__(self):
        self.lists = []
        self.replicas = 1

    async def scan(self, kind):
        for each in self.lists.pop(0) if len(self.lists) > 1 else self.lists[0]:
            yield each

    async def get(self, kind, namespace, name):
        return {"metadata": {}, "spec": {"replicas": self.replicas}}

    async def patch_status(self, kind, namespace, name, status):
        [found] = (each for each in self.lists[0] if each["metadata"]["name"] == name)
        found["status"] = found["status"] | status


@pytest.fixture
def api(monkeypatch):
    api = Api()
    monkeypatch.setattr(applications, "_client", lambda host: api)
    monkeypatch.setattr(applications, "POLL", 0)
    monkeypatch.setattr(applications, "RECONNECTION", 0)
    return api


@pytest.fixture
def host(tmp_path):
    RestoredWorkloads(origin="x1", missing_pods=["db"], applications=["StatefulSet shop/db"]).save(tmp_path)
    return SimpleNamespace(
        state_directory=tmp_path,
        cluster=SimpleNamespace(origin="x1"),
        cluster_members=lambda: [ON, OFF],
        is_online=lambda peer: peer == ON.peer,
    )


async def test_the_check_names_what_it_waits_for_and_ignores_what_was_broken_in_the_backup(api, host):
    api.lists = [[], [pod("db", {})], [pod("db", READY), pod("web", {})], [pod("db", READY), pod("web", CRASHING)]]
    said = []
    await applications.wait_for_applications(host, 60, said.append)
    assert said == ["waiting for StatefulSet shop/db"] * 2 + ["waiting for shop/web-0"]


@pytest.mark.parametrize(
    ("pods", "reason"),
    [([], "it has no pod"), ([pod("db", CRASHING)], "CrashLoopBackOff"), ([pod("db", READY, "off")], "is offline")],
    ids=["no pod", "crashing", "offline"],
)
async def test_the_check_fails_with_the_reason_of_each_application(api, host, pods, reason):
    api.lists = [pods]
    with pytest.raises(OperationError, match=rf"StatefulSet shop/db \(.*{reason}"):
        await applications.wait_for_applications(host, 0, print)


async def test_an_application_whose_volume_must_be_restored_next_is_named_without_a_failure(api, host, monkeypatch):
    monkeypatch.setattr(applications, "NO_VOLUME", 0)
    stranded = pod("db", UNSCHEDULED, "")
    stranded["spec"]["volumes"] = [{"name": "data", "persistentVolumeClaim": {"claimName": "db"}}]
    api.lists = [[stranded]]
    assert await applications.wait_for_applications(host, 3600, print) == "StatefulSet shop/db (Unschedulable)"


@pytest.mark.parametrize(("missing", "waits"), [(["db"], 1), ([], 0)])
async def test_the_check_waits_for_the_nodes_only_if_pods_were_restarted(api, host, monkeypatch, missing, waits):
    monkeypatch.setattr(applications, "RECONNECTION", 120)
    monkeypatch.setattr(applications.asyncio, "sleep", sleep := AsyncMock())
    RestoredWorkloads(origin="x1", missing_pods=missing, applications=[]).save(host.state_directory)
    api.lists = [[]]
    await applications.wait_for_applications(host, 3600, print)
    assert [call.args[0] for call in sleep.await_args_list] == [pytest.approx(120, abs=30)] * waits


async def test_an_application_that_was_scaled_down_since_need_not_answer(api, host):
    api.lists = [[]]
    api.replicas = 0
    said = []
    await applications.wait_for_applications(host, 0, said.append)
    assert not said


async def test_a_pod_that_is_ready_only_in_the_backup_does_not_answer(api, host):
    api.lists = [[pod("db", READY), pod("web", READY)]]
    await applications.mark_missing_pods(host)
    assert api.lists[0][1]["status"] == READY
    with pytest.raises(OperationError, match="it is starting after a restore"):
        await applications.wait_for_applications(host, 0, print)
