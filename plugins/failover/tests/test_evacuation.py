"""The evacuation of a node whose kubelet reports a failure, which the Nodes of the fake k3s never do."""

import pytest
from kairos_failover import evacuation
from kairos_failover.losses import NOT_READY
from kairos_failover.replaceable import UNREADY

from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_testing.jobs import FakeJobHost
from tests.kubernetes.without_tls import api_server


def node(name, ready):
    return {"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": ready}]}}


class WithNodes(KubernetesClient):
    """A client of the fake API server that adds fixed Nodes."""

    nodes: dict

    async def get(self, kind, namespace, name):
        return self.nodes[name] if kind == "Node" else await super().get(kind, namespace, name)

    async def scan(self, kind, **options):
        for each in self.nodes.values() if kind == "Node" else [it async for it in super().scan(kind, **options)]:
            yield each


@pytest.mark.parametrize(("ready", "left"), [("False", {"patient"}), ("True", {"plain", "patient"})])
async def test_pods_without_their_own_toleration_go_while_the_failure_lasts(tmp_path, monkeypatch, ready, left):
    monkeypatch.setattr(evacuation, "PAUSES", ())
    with api_server(tmp_path) as kubeconfig:
        api = WithNodes(kubeconfig, "test")
        api.nodes = {"n1": node("n1", "True"), "n2": node("n2", ready)}
        kind = {"apiVersion": "apps/v1", "kind": "ReplicaSet"}
        await api.create({**kind, "metadata": {"namespace": "default", "name": "web"}, "spec": {}})
        uid = (await api.get("apps/v1/ReplicaSet", "default", "web"))["metadata"]["uid"]
        owners = [{**kind, "name": "web", "uid": uid, "controller": True}]
        for name, seconds in (("plain", 300), ("patient", 3600)):
            metadata = {"namespace": "default", "name": name, "ownerReferences": owners}
            spec = {"nodeName": "n2", "tolerations": [{"key": UNREADY, "tolerationSeconds": seconds}]}
            await api.create({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
        await evacuation.Evacuation(FakeJobHost(tmp_path), "n2", NOT_READY, lambda: {"n1"}, client=lambda: api).run()
        assert {each["metadata"]["name"] for each in await api.list("Pod")} == left
