import pytest
from kairos_failover.replaceable import UNREACHABLE, is_active, objection_of_owners, objection_of_pod

DEFAULT = {"key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}
OTHER = {"metadata": {"name": "other", "labels": {"disk": "ssd"}}, "spec": {}}


def pod(owner="ReplicaSet", version="apps/v1", **spec):
    owners = [{"apiVersion": version, "kind": owner, "name": "web", "controller": True}] if owner else []
    return {"metadata": {"ownerReferences": owners}, "spec": {"nodeName": "lost", "tolerations": [DEFAULT], **spec}}


@pytest.mark.parametrize("kind", ["configMap", "downwardAPI", "emptyDir", "image", "projected", "secret"])
def test_a_pod_of_a_replica_set_without_data_is_replaceable(kind):
    assert objection_of_pod(pod(volumes=[{"name": "v", kind: {}}]), [OTHER]) == ""


@pytest.mark.parametrize("kind", ["persistentVolumeClaim", "ephemeral", "hostPath", "csi", "nfs", "iscsi", "future"])
def test_a_pod_with_any_other_volume_stays(kind):
    volumes = [{"name": "token", "projected": {}}, {"name": "v", kind: {}}]
    assert objection_of_pod(pod(volumes=volumes), [OTHER]) == "it has a volume"


@pytest.mark.parametrize("owner", [("",), ("StatefulSet",), ("DaemonSet",), ("Node", "v1"), ("ReplicaSet", "a.b/v1")])
def test_a_pod_of_anything_else_stays(owner):
    assert objection_of_pod(pod(*owner), [OTHER]) == "it belongs to no ReplicaSet"


def test_a_pod_with_a_claimed_device_stays():
    assert objection_of_pod(pod(resourceClaims=[{"name": "gpu"}]), [OTHER]) == "it has claimed a device"


@pytest.mark.parametrize(
    "toleration",
    [
        {**DEFAULT, "tolerationSeconds": 3600},
        {**DEFAULT, "tolerationSeconds": 60},
        {"key": UNREACHABLE, "operator": "Exists"},
        {"operator": "Exists", "effect": "NoExecute"},
        {"operator": "Exists"},
    ],
)
def test_a_pod_with_its_own_toleration_stays(toleration):
    assert "toleration" in objection_of_pod(pod(tolerations=[toleration]), [OTHER])


def test_a_pod_that_asks_for_a_quick_replacement_is_not_slower_than_the_others():
    assert objection_of_pod(pod(tolerations=[{**DEFAULT, "tolerationSeconds": 5}]), [OTHER]) == ""


def test_the_tolerations_of_coredns_and_traefik_do_not_keep_a_pod():
    control_plane = {"key": "node-role.kubernetes.io/control-plane", "operator": "Exists", "effect": "NoSchedule"}
    tolerations = [{"key": "CriticalAddonsOnly", "operator": "Exists"}, control_plane, DEFAULT]
    assert objection_of_pod(pod(tolerations=tolerations), [OTHER]) == ""


def test_a_pod_stays_unless_another_node_may_run_it():
    assert objection_of_pod(pod(nodeSelector={"disk": "ssd"}), [OTHER]) == ""
    assert objection_of_pod(pod(nodeSelector={"disk": "hdd"}), [OTHER]) == "no other node may run it"
    assert objection_of_pod(pod(), [{**OTHER, "spec": {"unschedulable": True}}]) == "no other node may run it"


def test_the_owners_may_keep_a_pod():
    replica_set = {"metadata": {}, "spec": {"template": {"spec": {}}}}
    pinned = {"metadata": {}, "spec": {"template": {"spec": {"nodeName": "lost"}}}}
    rolling = {"metadata": {}, "spec": {"strategy": {"type": "RollingUpdate"}}}
    assert objection_of_owners(replica_set, None) == objection_of_owners(replica_set, rolling) == ""
    assert "Recreate" in objection_of_owners(replica_set, {"metadata": {}, "spec": {"strategy": {"type": "Recreate"}}})
    assert "nodeName" in objection_of_owners(pinned, rolling)
    assert "deleted" in objection_of_owners({**replica_set, "metadata": {"deletionTimestamp": "2030"}}, None)


def test_a_pod_that_has_ended_or_is_terminating_is_not_active():
    assert is_active({"metadata": {}, "status": {"phase": "Pending"}})
    assert not is_active({"metadata": {}, "status": {"phase": "Failed"}})
    assert not is_active({"metadata": {"deletionTimestamp": "2030"}, "status": {"phase": "Running"}})
