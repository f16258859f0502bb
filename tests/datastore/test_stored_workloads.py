"""Reads the pods and the ready applications of a snapshot."""

import json

from hypothesis import given, seed, settings
from hypothesis import strategies as st

from kairos_sdk.datastore.grpc import encode
from kairos_sdk.datastore.stored_objects import PROTOBUF
from kairos_sdk.datastore.stored_workloads import PREFIXES, StoredWorkloads, read_workloads


def field(number, value):
    return encode(*[0] * (number - 1), value)


def stored(metadata=b"", spec=b"", status=b""):
    return PROTOBUF + field(2, encode(metadata, spec, status))


def pod(uid, node):
    return stored(field(5, uid), field(10, node))


def test_the_last_version_of_each_scheduled_pod_counts():
    changes = [
        ("/registry/pods/shop/db-0", pod(b"first", b"a")),
        ("/registry/pods/shop/db-0", b""),
        ("/registry/pods/shop/db-0", pod(b"second", b"b")),
        ("/registry/pods/shop/deleted", pod(b"deleted", b"a")),
        ("/registry/pods/shop/deleted", b""),
        ("/registry/pods/shop/pending", pod(b"pending", b"")),
        ("/registry/pods/shop/encrypted", b"k8s:enc:aescbc:v1:key:\xff"),
        ("/registry/pods/shop/json", json.dumps({"metadata": {"uid": "json"}, "spec": {"nodeName": "c"}}).encode()),
    ]
    assert read_workloads(changes) == StoredWorkloads({"second": "b", "json": "c"}, [], [], [])


def test_a_pod_that_has_ended_is_named():
    phases = {b"job": b"Succeeded", b"crash": b"Failed", b"web": b"Running"}
    pods = {uid.decode(): stored(field(5, uid), field(10, b"a"), field(1, phase)) for uid, phase in phases.items()}
    assert read_workloads((f"/registry/pods/shop/{uid}", each) for uid, each in pods.items()).finished == [
        "job",
        "crash",
    ]


def test_only_applications_with_a_ready_pod_count():
    changes = [
        ("/registry/deployments/shop/web", stored(status=field(7, 2))),
        ("/registry/deployments/shop/broken", stored(status=field(7, 1))),
        ("/registry/deployments/shop/broken", stored(status=field(2, 1))),
        ("/registry/statefulsets/shop/db", stored(status=field(3, 1))),
        ("/registry/daemonsets/shop/logs", json.dumps({"status": {"numberReady": 3}}).encode()),
    ]
    assert read_workloads(changes).applications == ["DaemonSet shop/logs", "Deployment shop/web", "StatefulSet shop/db"]


def test_a_node_counts_as_a_master_only_if_its_last_version_has_that_label():
    master = stored(field(11, encode(b"node-role.kubernetes.io/control-plane", b"true")))
    changes = [("a", master), ("b", master), ("b", b""), ("b", stored())]
    assert read_workloads((f"/registry/minions/{name}", value) for name, value in changes).masters == ["a"]


@seed(1)
@settings(max_examples=100)
@given(st.sampled_from(PREFIXES), st.binary() | st.builds(stored, st.binary(), st.binary(), st.binary()))
def test_a_damaged_object_hides_no_other(prefix, value):
    found = read_workloads([("/registry/pods/shop/db-0", pod(b"the database", b"a")), (f"{prefix}shop/x", value)])
    assert found.pods["the database"] == "a"
