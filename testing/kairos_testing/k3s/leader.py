"""Orders the writes of Kubernetes objects as etcd does: one server, the leader, decides each of them.

The leader is the first by name of the servers that answer. Unlike etcd, it acknowledges a write before the other
servers have copied it. If it fails in between, the next leader can accept a conflicting write. Only for a ConfigMap
does it wait: the loss of such a write would look like a disk that has gone back in time.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from http import HTTPStatus
from typing import Any

from kairos_testing.k3s import objects
from kairos_testing.k3s.access import JoinRefusal, Unreachable
from kairos_testing.k3s.api import Api, ErrorAnswer


def write(api: Api, method: str, target: str, body: Mapping[str, Any]) -> Any:
    """Create, patch or delete an object on the leader, and return its answer. Raises ErrorAnswer."""
    if not api.has_quorum():
        raise ErrorAnswer(HTTPStatus.SERVICE_UNAVAILABLE, "etcdserver: no leader")
    leader = api.connect_to_leader()
    if leader is None:
        answer = objects.answer(api.store, method, target, body)
        for follower in api.connect_to_followers() if "/configmaps" in target else ():
            with suppress(JoinRefusal, Unreachable):  # it copies the write when it is back
                follower.ask("POST", "/v1-k3s/state", api.store.copy())
        return answer
    try:
        result = json.loads(leader.ask("POST", "/v1-k3s/write", {"method": method, "target": target, "body": body}))
    except JoinRefusal, Unreachable:
        raise ErrorAnswer(HTTPStatus.SERVICE_UNAVAILABLE, "etcdserver: request timed out") from None
    api.store.merge(result["state"])  # the client's next read must show its write, or the one that has won
    if result["status"] != HTTPStatus.OK:
        raise ErrorAnswer(HTTPStatus(result["status"]), result["answer"])
    return result["answer"]


def write_for_follower(api: Api, request: Mapping[str, Any]) -> dict[str, Any]:
    """Carry out a write that another server has passed on. Return the result, and the state after it."""
    try:
        answer = write(api, request["method"], request["target"], request["body"])
    except ErrorAnswer as error:
        return {"status": error.status, "answer": error.text, "state": api.store.copy()}
    return {"status": HTTPStatus.OK, "answer": answer, "state": api.store.copy()}
