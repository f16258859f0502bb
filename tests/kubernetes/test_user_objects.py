"""Only what k3s and Kairos have provably made leaves a cluster unused."""

import pytest

from kairos_core.errors import EngineError
from kairos_core.interfaces.add_ons import AddOns
from kairos_core.kubernetes.user_objects import UserObjects, is_users
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_testing.k3s import objects
from tests.kubernetes.without_tls import api_server

OWN = AddOns(
    manifests=frozenset({"coredns", "mesh"}),
    releases=frozenset({("kube-system", "traefik"), ("kube-system", "traefik-crd"), ("mesh", "mesh")}),
)


async def known():
    return OWN


async def unknown():
    raise EngineError("the add-ons are unknown")


def written(*managers, name="a", namespace="kube-system", **more):
    return {"name": name, "namespace": namespace, "managedFields": [{"manager": each} for each in managers], **more}


def release(name, namespace="kube-system"):
    return {"meta.helm.sh/release-name": name, "meta.helm.sh/release-namespace": namespace}


@pytest.mark.parametrize(
    ("resource", "metadata"),
    [
        ("deployments", written("deploy@node-1", "kairos-failover")),
        ("deployments", written("helm", annotations=release("traefik"))),
        ("secrets", written("Helm", labels={"owner": "helm", "name": "traefik-crd"})),
        ("secrets", written("k3s-supervisor@node-1", name="node-1.node-password.k3s")),
        ("jobs", written("helm-controller@node-1")),
        ("pods", written("k3s", ownerReferences=[{"kind": "Job"}])),
        ("serviceaccounts", written(name="job-controller")),
        ("addons", written("deploy@node-1", name="coredns")),
        ("deployments", written("helm", namespace="mesh", annotations=release("mesh", "mesh"))),
        ("pods", written("k3s", namespace="mesh", ownerReferences=[{"kind": "ReplicaSet"}])),
    ],
)
def test_the_objects_of_k3s_and_kairos_are_not_the_users(resource, metadata):
    assert not is_users(resource, metadata, OWN)


@pytest.mark.parametrize(
    ("resource", "metadata"),
    [
        ("configmaps", written("deploy@node-1", "kubectl-edit")),
        ("configmaps", written()),
        ("deployments", written("helm", annotations=release("shop"))),
        ("deployments", written("helm", annotations=release("traefik", "default"))),
        ("secrets", written("Helm", labels={"owner": "helm", "name": "shop"})),
        ("pods", written("k3s", namespace="default", ownerReferences=[{"kind": "Node"}])),
        ("serviceaccounts", written(namespace="default")),
        ("addons", written("deploy@node-1", name="shop")),
        ("addons", written("deploy@node-1", name="local-storage")),
        ("deployments", written("helm", "kubectl-edit", annotations=release("traefik"))),
        ("persistentvolumes", written("kairos-volumes")),
    ],
)
def test_any_other_object_is_the_users(resource, metadata):
    assert is_users(resource, metadata, OWN)


async def test_the_search_covers_all_groups(tmp_path):
    with api_server(tmp_path) as kubeconfig:
        assert await UserObjects(kubeconfig, "kairos").find(known) == ""
        job = {"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"namespace": "kube-system", "name": "nightly"}}
        await KubernetesClient(kubeconfig, "kubectl").create(job)
        assert await UserObjects(kubeconfig, "kairos").find(known) == "cronjobs/nightly"


async def test_a_group_that_cannot_be_read_fails_the_search(tmp_path, monkeypatch):
    monkeypatch.delitem(objects._DISCOVERY, "/apis/batch/v1")
    with api_server(tmp_path) as kubeconfig, pytest.raises(EngineError, match="batch"):
        await UserObjects(kubeconfig, "kairos").find(known)


async def test_unknown_add_ons_leave_the_answer_open_only_if_it_depends_on_them(tmp_path):
    with api_server(tmp_path) as kubeconfig:
        search = UserObjects(kubeconfig, "kairos")
        client = KubernetesClient(kubeconfig, "helm")
        await client.create(
            {"apiVersion": "v1", "kind": "ConfigMap", "metadata": written("helm", annotations=release("traefik"))}
        )
        assert await search.find(known) == ""
        with pytest.raises(EngineError, match="unknown"):
            await search.find(unknown)
        await client.create({"apiVersion": "v1", "kind": "Secret", "metadata": written("kubectl", name="mine")})
        assert await search.find(unknown) == "secrets/mine"
