"""A test deletes only what tests have created."""

import asyncio

import pytest
from kairos_cluster_test import manifests
from kairos_cluster_test.namespace import Namespace
from kairos_cluster_test.survey import _why_no_claim

from kairos_sdk.kubernetes.client import KubernetesClient
from tests.kubernetes.without_tls import api_server

OPTIONS = manifests.Options(image="images.invalid/busybox", timeout=1)


@pytest.fixture
def client(tmp_path):
    with api_server(tmp_path) as kubeconfig:
        yield KubernetesClient(kubeconfig, manifests.OWNER)


async def add_volume(client, name, **spec):
    spec["persistentVolumeReclaimPolicy"] = "Retain"
    await client.create({"kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})


async def test_a_new_test_deletes_an_expired_namespace_and_keeps_that_of_a_running_test(client):
    running, killed, new = (Namespace(client, OPTIONS) for _ in range(3))
    await running.create()
    await killed.create()
    await client.patch("Namespace", "", killed.name, {"metadata": {"creationTimestamp": "2020-01-01T00:00:00Z"}})
    await new.create()
    assert {each["metadata"]["name"] for each in await client.owned("Namespace")} == {running.name, new.name}


async def test_a_namespace_is_deleted_even_if_its_creation_was_interrupted(client):
    namespace = Namespace(client, OPTIONS)
    creating = asyncio.create_task(namespace.create())
    await asyncio.sleep(0)
    creating.cancel()
    assert await namespace.delete() == ""
    assert await client.owned("Namespace") == []


async def test_only_a_volume_that_was_provisioned_for_a_test_loses_the_policy_retain(client):
    claim = {"namespace": "kairos-test-0123abcd", "name": "storage"}
    await add_volume(client, "pvc-1", claimRef={**claim, "uid": "1"})
    await add_volume(client, "photos", claimRef={**claim, "uid": "2"})
    await add_volume(client, "pvc-3", claimRef={**claim, "uid": "3", "namespace": "kairos-test-shop"})
    await Namespace(client, OPTIONS).create()
    volumes = await client.list("PersistentVolume")
    policies = {each["metadata"]["name"]: each["spec"]["persistentVolumeReclaimPolicy"] for each in volumes}
    assert policies == {"pvc-1": "Delete", "photos": "Retain", "pvc-3": "Retain"}


async def test_no_claim_is_made_without_a_default_class_or_if_it_could_take_a_volume_of_the_user(client):
    assert "no default StorageClass" in await _why_no_claim(client)
    metadata = {"name": "disk", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    kind = {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass"}
    await client.create({**kind, "metadata": metadata, "provisioner": "example.org/disk"})
    assert await _why_no_claim(client) == ""
    await add_volume(client, "photos", storageClassName="disk")
    assert "photos" in await _why_no_claim(client)
