"""Reads from a snapshot which pods its cluster has run, and which applications were ready.

Source: kubernetes/api, core/v1/generated.proto and apps/v1/generated.proto.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from kairos_sdk.datastore.grpc import integers
from kairos_sdk.datastore.stored_objects import PROTOBUF, protobuf_field

_PODS = "/registry/pods/"
_NODES = "/registry/minions/"
_MASTER_LABEL = b"node-role.kubernetes.io/control-plane"

_APPLICATIONS = {
    "/registry/deployments/": ("Deployment", "readyReplicas", 7),
    "/registry/statefulsets/": ("StatefulSet", "readyReplicas", 3),
    "/registry/daemonsets/": ("DaemonSet", "numberReady", 4),
}
"""Each kind, with the name and the number of the field in its status that counts the ready pods."""

PREFIXES = (_PODS, _NODES, *_APPLICATIONS)
"""The keys that `read_workloads` needs begin with these."""


@dataclass(frozen=True, slots=True)
class StoredWorkloads:
    """`pods` has the node of each scheduled pod, by the pod's UID. `finished` are the UIDs of those that had ended.

    `applications` are those with a ready pod, each as "KIND NAMESPACE/NAME". `masters` are names of Nodes.
    """

    pods: Mapping[str, str] = field(default_factory=dict)
    applications: Sequence[str] = ()
    masters: Sequence[str] = ()
    finished: Sequence[str] = ()


def read_workloads(changes: Iterable[tuple[str, bytes]]) -> StoredWorkloads:
    """Read keys and values, oldest first. An empty value is a deletion. An encrypted object counts as missing."""
    pods: dict[str, tuple[str, str, str]] = {}
    applications: dict[str, str] = {}
    is_master: dict[str, bool] = {}
    for key, stored in changes:
        if key.startswith(_NODES):
            is_master[key.removeprefix(_NODES)] = _MASTER_LABEL in stored
        pods.pop(key, None)
        applications.pop(key, None)
        with suppress(ValueError, LookupError, TypeError):
            if key.startswith(_PODS):
                pods[key] = _uid_node_and_phase(stored)
            for prefix, (kind, name, number) in _APPLICATIONS.items():
                if key.startswith(prefix) and _status_field(stored, name, number):
                    applications[key] = f"{kind} {key.removeprefix(prefix)}"
    return StoredWorkloads(
        pods={uid: node for uid, node, _ in pods.values() if node},
        applications=sorted(applications.values()),
        masters=sorted(name for name in is_master if is_master[name]),
        finished=[uid for uid, _, phase in pods.values() if phase in ("Succeeded", "Failed")],
    )


def _uid_node_and_phase(stored: bytes) -> tuple[str, str, str]:
    if stored.startswith(PROTOBUF):
        uid = protobuf_field(_part(stored, 1), 5)
        node = protobuf_field(_part(stored, 2), 10)
        phase = protobuf_field(_part(stored, 3), 1)
        return uid.decode(), node.decode(), phase.decode()
    pod = json.loads(stored)
    status = pod["status"]["phase"] if "status" in pod else ""
    return str(pod["metadata"]["uid"]), str(pod["spec"]["nodeName"]), str(status)


def _status_field(stored: bytes, name: str, number: int) -> object:
    if stored.startswith(PROTOBUF):
        return integers(_part(stored, 3)).get(number)
    return json.loads(stored)["status"][name]


def _part(stored: bytes, number: int) -> bytes:
    """Return the metadata (1), the spec (2) or the status (3) of an object."""
    return protobuf_field(protobuf_field(stored.removeprefix(PROTOBUF), 2), number)
