import time

from kairos_core import ClusterObjects
from kairos_core.kubernetes import node_pods
from kairos_core.kubernetes.unknown_nodes import UnknownNodes
from kairos_testing.k3s.in_process import api_server
from kairos_testing.k3s.store import Heartbeat, Store

MEMBERS = {"member": "10.1.0.1", "planned-name": "10.1.0.2"}


async def test_a_new_unknown_worker_is_deleted_only_after_two_consecutive_checks(tmp_path, monkeypatch):
    monkeypatch.setattr(node_pods, "SETTLE", 0)
    store = Store(tmp_path / "state.json", shared=False)
    for beat in (
        Heartbeat("member", "p", "10.1.0.1", (), ()),
        Heartbeat("renamed", "p", "10.1.0.2", (), ()),
        Heartbeat("late", "p", "10.1.0.3", (), ()),
        Heartbeat("master", "p", "10.1.0.4", ("control-plane",), ()),
        Heartbeat("unknown", "p", "10.1.0.1", (), ()),
    ):
        store.beat(beat, is_first=True)
    sweeper, later = UnknownNodes(), {**MEMBERS, "late": ""}
    with api_server(tmp_path) as kubeconfig:
        objects = ClusterObjects(kubeconfig, "test")
        for name in ("member", "unknown"):
            await objects.apply(
                {"kind": "Pod", "metadata": {"name": name, "namespace": "default"}, "spec": {"nodeName": name}}
            )
        assert [await sweeper.sweep(kubeconfig, {}, time.time() + 60) for _ in range(2)] == [[], []]
        assert [await sweeper.sweep(kubeconfig, each, 0) for each in (MEMBERS, later, later)] == [
            [],
            ["unknown"],
            [],
        ]
        assert [pod["metadata"]["name"] for pod in await objects.list("Pod")] == ["member"]
