import pytest

from kairos_core import ClusterObjects, EngineError
from kairos_core.kubernetes.node_pods import NodePods
from tests.kubernetes.without_tls import api_server

SPEC = {
    "nodeName": "node-7",
    "imagePullSecrets": [{"name": "registry"}],
    "initContainers": [{"name": "init", "envFrom": [{"secretRef": {"name": "all"}}, {"configMapRef": {"name": "no"}}]}],
    "containers": [{"name": "app", "env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "one", "key": "a"}}}]}],
    "volumes": [
        {"name": "first", "secret": {"secretName": "tls"}},
        {"name": "second", "projected": {"sources": [{"secret": {"name": "projected"}}]}},
    ],
}


async def test_all_secrets_of_the_pods_of_one_node_are_listed(tmp_path):
    elsewhere = {"nodeName": "node-8", "imagePullSecrets": [{"name": "other"}]}
    with api_server(tmp_path) as kubeconfig:
        for name, spec in (("here", SPEC), ("there", elsewhere)):
            pod = {"kind": "Pod", "metadata": {"name": name, "namespace": "default"}, "spec": spec}
            await ClusterObjects(kubeconfig, "test").apply(pod)
        pods = NodePods(kubeconfig, "Node-7")
        assert len(await pods.list()) == 1
    assert pods.secrets == {f"default/{name}" for name in ("registry", "all", "one", "tls", "projected")}


async def test_a_failure_to_list_pods_is_an_error_not_an_empty_list():
    with pytest.raises(EngineError, match="cannot list the pods of node-7"):
        await NodePods("", "node-7").list()
