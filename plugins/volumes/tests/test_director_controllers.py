"""A master directs a move while other controllers watch and change the same objects."""

import time
from types import SimpleNamespace

import pytest
from kairos_volumes.claims import RESTORE, annotations_of
from kairos_volumes.restore import pod_stopping
from kairos_volumes.restore.switch import BIND_COMPLETED

from plugins.volumes.tests.moving import MOVED, NAMES, UNCHANGED, World

CLAIM = "/api/v1/namespaces/default/persistentvolumeclaims/db"
VOLUME = "/api/v1/persistentvolumes/db"
BOUND = {"metadata": {"annotations": {BIND_COMPLETED: "yes"}}}


class BindingWorld(World):
    """Also binds the claim `db`, and records its `phases`.

    Like Kubernetes' controller, it looks at a claim when that changes, or when its volume is deleted.
    """

    def __init__(self, directory, monkeypatch):
        super().__init__(directory, monkeypatch)
        self.phases = []

    async def _request(self, method, path, body=None, accept=""):
        answer = await super()._request(method, path, body, accept)
        is_deletion = path == VOLUME and self._answer("GET", VOLUME) is None
        if method != "GET" and (path == CLAIM or is_deletion):
            self.sync_claim()
        return answer

    def sync_claim(self):
        claim = self._answer("GET", CLAIM)
        volume = self._answer("GET", VOLUME)
        if volume and volume["spec"]["claimRef"].get("uid") == claim["metadata"]["uid"]:
            self._answer("PATCH", CLAIM, BOUND)
            phase = "Bound"
        else:
            phase = "Lost" if BIND_COMPLETED in annotations_of(claim) else "Pending"
        if self.phases[-1:] != [phase]:
            self.phases.append(phase)


@pytest.fixture
async def world(tmp_path, monkeypatch):
    world = await BindingWorld(tmp_path, monkeypatch).start()
    world.sync_claim()
    return world


@pytest.mark.parametrize(("failing", "outcome"), [([], MOVED), (["last_backup"], UNCHANGED)])
async def test_a_claim_is_pending_once_and_never_lost(world, failing, outcome):
    world.failing = failing
    await world.direct()
    assert await world.outcomes() == {outcome}
    assert world.phases == ["Bound", "Pending", "Bound"]


async def test_a_move_ends_although_a_tool_keeps_marking_the_claim_as_bound(world):
    world.sync_claim = lambda: world._answer("PATCH", CLAIM, BOUND)
    await world.direct()
    assert await world.outcomes() == {MOVED}


@pytest.mark.parametrize("replaces", [False, True], ids=["creates what is missing", "deletes what differs"])
async def test_gitops_cannot_bring_the_volume_back_while_the_pods_are_stopped(world, replaces):
    async def reconcile(request):
        if replaces and not world.usable():
            world._answer("DELETE", VOLUME)
        if not world._answer("GET", VOLUME):
            await world.create(world.manifests["db"])

    world.on_request = reconcile
    await world.direct()
    assert await world.outcomes() == {MOVED}
    assert [each.order for each in world.last_backups] == list(NAMES)


async def test_a_move_does_not_pause_if_kubernetes_removes_a_finalizer_first(world, caplog):
    request = world._request

    async def race(method, path, body=None, accept=""):
        if method == "PATCH" and "finalizers" in body.get("metadata", {}):
            world._answer(method, path, body)
        return await request(method, path, body, accept)

    world._request = race
    await world.direct()
    assert await world.outcomes() == {MOVED}
    assert "WARNING" not in caplog.text


async def test_the_fields_of_a_volume_keep_their_managers(world):
    entries = [{"manager": "helm", "operation": "Apply", "fieldsV1": {"f:spec": {"f:capacity": {}}}}]
    world._answer("PATCH", VOLUME, {"metadata": {"managedFields": entries}})
    await world.direct()
    assert await world.outcomes() == {MOVED}
    assert world._answer("GET", VOLUME)["metadata"]["managedFields"] == entries


@pytest.mark.parametrize(("grace_period", "result"), [(1800, "db done"), (30, "db failed the pod db does not stop")])
async def test_a_pod_may_take_its_whole_grace_period_to_stop(world, monkeypatch, grace_period, result):
    now = 0
    remove = world.remove

    async def stop_after_half_an_hour(item, **options):
        nonlocal now
        now += 100
        if item["kind"] != "Pod" or now >= 1800:
            await remove(item, **options)

    monkeypatch.setattr(world, "remove", stop_after_half_an_hour)
    monkeypatch.setattr(pod_stopping, "time", SimpleNamespace(monotonic=lambda: now, time=time.time))
    await world.patch("Pod", "default", "db", {"spec": {"terminationGracePeriodSeconds": grace_period}})
    await world.direct()
    assert annotations_of(world._answer("GET", VOLUME))[RESTORE].startswith(result)
