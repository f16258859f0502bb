"""How Kubernetes stores objects and numbers their versions, in etcd and in SQLite. No I/O."""

from __future__ import annotations

import json

SYSTEM_NAMESPACE = "/registry/namespaces/kube-system"
"""The key of the object whose UID identifies a cluster."""

MASTER_LEASES = "/registry/masterleases/"
"""The prefix of the keys that make API servers endpoints of the Service `kubernetes`. Each ends with an address."""

_REVISIONS_PER_SECOND = 100_000
"""How fast the revision of a restored datastore follows the clock; see `restored_revision`."""

_MIN_STEP = 1_000_000
"""A restored datastore is at least this many revisions ahead of its snapshot."""

PROTOBUF = b"k8s\0"
"""The first bytes of an object that is not stored as JSON."""


def restored_revision(latest: int, unix_now: float) -> int:
    """Return the new revision number for a restored datastore. `latest` is the snapshot's last revision.

    Running kubelets and controllers have seen later revisions than the snapshot's, and would ignore all changes up to
    those. A much higher revision makes them list their objects again. It follows the clock, so that a second restore
    of the same snapshot is ahead of the first. Source: etcd.io, op-guide/recovery, "Revision Difference".
    """
    return max(latest + _MIN_STEP, int(unix_now * _REVISIONS_PER_SECOND))


def uid_of(stored: bytes | None) -> str:
    """Return the UID of the stored namespace kube-system. Raises ValueError.

    Source: kubernetes.io, reference/using-api/api-concepts, "Kubernetes Protobuf encoding".
    """
    if not stored:
        raise ValueError("the snapshot contains no Kubernetes cluster")
    try:
        if stored.startswith(PROTOBUF):  # Unknown.raw, Namespace.metadata, ObjectMeta.uid
            uid = protobuf_field(protobuf_field(protobuf_field(stored[len(PROTOBUF) :], 2), 1), 5).decode()
        else:
            uid = json.loads(stored)["metadata"]["uid"]
    except ValueError, KeyError, TypeError:
        uid = ""
    if not (isinstance(uid, str) and uid and uid.isprintable()):
        raise ValueError("the namespace kube-system in the snapshot is damaged or encrypted")
    return uid


def protobuf_field(message: bytes, wanted: int) -> bytes:
    """Return a bytes field of a protobuf message, or b"". Supports only bytes and integers. Raises ValueError."""
    position = 0
    while position < len(message):
        tag, position = _varint(message, position)
        size, position = _varint(message, position)
        if tag == wanted << 3 | 2:
            return message[position : position + size]
        position += size if tag & 7 == 2 else 0
    return b""


def _varint(message: bytes, start: int) -> tuple[int, int]:
    value = 0
    for index, byte in enumerate(message[start : start + 10]):
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value, start + index + 1
    raise ValueError("a Kubernetes object in the snapshot is damaged")
