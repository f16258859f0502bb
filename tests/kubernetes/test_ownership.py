"""Which fields belong to other tools, and when Kairos stops repeating a change."""

from types import SimpleNamespace

import pytest

from kairos_core import EngineError
from kairos_sdk.kubernetes import ownership
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.ownership import LASTING, MAX_ATTEMPTS, FieldConflictError, Reverts, tool_of_field
from tests.kubernetes.without_tls import api_server

FIELD = {"f:data": {"f:key": {}}}
APPLIED = FIELD | {"f:metadata": {"f:annotations": {"f:kubectl.kubernetes.io/last-applied-configuration": {}}}}
WANTED = {"kind": "ConfigMap", "metadata": {"namespace": "default", "name": "own"}, "data": {"key": "ours"}}


def written_by(manager, operation="Update", fields=FIELD):
    entry = {"manager": manager, "operation": operation, "fieldsV1": fields}
    return {"metadata": {"managedFields": [entry]}, "data": {"key": "theirs"}}


@pytest.mark.parametrize(
    ("item", "tool"),
    [
        (written_by("sync", "Apply"), "sync"),
        (written_by("sync", "Update", APPLIED), "sync"),
        (written_by("sync", "Apply", {"f:data": {"f:other": {}}}), ""),
        (written_by("kubectl", "Apply"), "kubectl"),
        (written_by("kubectl-client-side-apply", "Update", APPLIED), ""),
        (written_by("kubectl-edit"), ""),
        (written_by("deploy@node-1", "Apply"), ""),
        ({"metadata": {"managedFields": [{}]}}, ""),
    ],
)
def test_a_field_belongs_to_the_tool_that_applies_it(item, tool):
    assert tool_of_field(item, "data", "key") == tool


def test_writes_that_fail_or_last_are_not_counted(monkeypatch):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(ownership, "time", clock)
    reverts = Reverts()
    for _ in range(2 * MAX_ATTEMPTS):
        with reverts.counting("lasts", 1):
            pass
        clock.now += LASTING
    for _ in range(2 * MAX_ATTEMPTS):
        with pytest.raises(EngineError, match="down"), reverts.counting("fails", 1):
            raise EngineError("the API server is down")


@pytest.fixture
async def api(tmp_path):
    with api_server(tmp_path) as kubeconfig:
        client = KubernetesClient(kubeconfig, "kairos-test")
        await Reverts().apply(client, WANTED)
        yield client


async def test_a_field_that_a_tool_manages_in_our_own_object_is_left_alone(api):
    changed = await api.patch("ConfigMap", "default", "own", written_by("sync", "Apply"))
    with pytest.raises(FieldConflictError, match=r"sync manages its field data\.key"):
        await Reverts().apply(api, WANTED)
    assert await api.get("ConfigMap", "default", "own") == changed


async def test_reverts_stop_a_change_but_other_masters_and_repeated_checks_do_not(api):
    reverts = Reverts()
    for manager in ["kairos-test", "script"] * MAX_ATTEMPTS:
        await api.patch("ConfigMap", "default", "own", written_by(manager))
        assert await reverts.apply(api, WANTED)
        assert await reverts.apply(api, WANTED)
    await api.patch("ConfigMap", "default", "own", written_by("script"))
    with pytest.raises(FieldConflictError, match="keeps reverting"):
        await reverts.apply(api, WANTED)
    assert await reverts.apply(api, WANTED | {"data": {"key": "newer"}})
