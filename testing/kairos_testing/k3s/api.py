"""The fake server's HTTP API: Kubernetes nodes and health checks, and the k3s paths for joining.

/ping and /cacerts are public. The admin certificate opens the health checks, /version, /api/v1/nodes, and two paths
that k3s lacks: `/stand-in/members` and `/stand-in/objects` (of AddOns). The token opens /v1-k3s/…, with HTTP basic
authentication as user `node` or `server`. As in k3s, a rotated token takes effect only at the next start. Passwords
derived from the cluster CA replace the certificates that k3s issues to nodes and etcd members, so joined nodes need no
token. Everything else returns 401, since k3s allows no anonymous access.
"""

from __future__ import annotations

import base64
import hmac
import json
import time
from collections.abc import Callable, Mapping
from dataclasses import asdict
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any
from urllib.parse import urlsplit

from kairos_testing.k3s import flannel, running_version
from kairos_testing.k3s.access import Access
from kairos_testing.k3s.custom_cni import require_pod_network
from kairos_testing.k3s.identity import issue_identity
from kairos_testing.k3s.log import log
from kairos_testing.k3s.store import Heartbeat, Store

ETCD_TIMEOUT = 2.0
"""Seconds that the API server waits for an etcd without quorum before it reports not ready, as in k3s."""

UNHEALTHY = "etcdserver: unhealthy cluster"
"""etcd's error for a change of members that risks the quorum (server/etcdserver/server.go)."""

TOO_FEW_MEMBERS = "etcdserver: re-configuration failed due to not enough started members"
"""etcd's error for removing its last member."""

SILENT = 3.0
"""Seconds without a response until a server counts as unreachable."""

_REJECTED = (
    "Node password rejected, duplicate hostname or contents of '/etc/rancher/node/password' may not match "
    "server node-passwd entry, try enabling a unique node name with the --with-node-id flag"
)


class ErrorAnswer(Exception):
    """An HTTP response with a status other than 200."""

    def __init__(self, status: HTTPStatus, text: str = "") -> None:
        super().__init__(text)
        self.status = status
        self.text = text

    @classmethod
    def with_status(cls, status: HTTPStatus, message: str) -> ErrorAnswer:
        """Return an answer with a Status object, whose message the commands of k3s show."""
        return cls(status, json.dumps({"kind": "Status", "status": "Failure", "message": message, "code": int(status)}))


class Api:
    """The request handlers of one server."""

    def __init__(self, store: Store, name: str, passwords: tuple[str, str], *, grace: float) -> None:
        """Set up the handlers. `name` is the node name. `passwords` holds the server and agent join passwords."""
        self.store = store
        self._name = name
        self._grace = grace
        self.is_member = True
        self.members_are_nodes = True
        self.rotate: Callable[[str], None] = lambda new: None  # raises ErrorAnswer
        self.rotate_keys: Callable[[], None] = lambda: None  # raises ErrorAnswer
        self.enable_encryption: Callable[[], None] = lambda: None
        self.save_snapshot: Callable[[Mapping[str, Any]], str] = lambda request: ""  # raises ErrorAnswer
        self._passwords = {"server": passwords[:1], "node": passwords[1:]}
        self.critical: Mapping[str, str] = {}
        self.has_custom_cni = False
        self.port = 6443
        self.heard: dict[str, float] = {}

    def has_quorum(self) -> bool:
        """Return True if a majority of the servers is reachable, as etcd requires."""
        if not self.is_member:
            return False
        return self.store.kind != "etcd" or 2 * len(self._answering()) > len(self.store.members())

    def connect_to_leader(self) -> Access | None:
        """Return a client for the server that decides writes, or None if this server does."""
        servers = self._answering()
        leader = min(servers, default=self._name)
        if self.store.kind != "etcd" or leader == self._name:
            return None
        return self._connect(servers[leader])

    def connect_to_followers(self) -> list[Access]:
        """Return a client for each other server of etcd that answers."""
        servers = self._answering() if self.store.kind == "etcd" else {}
        return [self._connect(url) for name, url in servers.items() if name != self._name]

    def _connect(self, url: str) -> Access:
        return Access(url, self.store.certificate(""), "member", self.store.server_authority())

    def _answering(self) -> dict[str, str]:
        """Return the URLs of this server and of those that it has heard from lately, by name."""
        recent = time.monotonic() - SILENT
        members = self.store.members().items()
        return {name: url for name, url in members if name == self._name or self.heard.get(name, recent) > recent}

    def is_admitted(self, user: str, login: str, node: str = "") -> bool:
        """Return True if an Authorization header holds the join token, or the password issued to the given node."""
        scheme, _, encoded = login.partition(" ")
        try:
            name, _, password = base64.b64decode(encoded, validate=True).decode().partition(":")
        except ValueError:
            return False
        known = self._passwords[user] if name in (user, "server") else ()
        if user == "node" and name == "kubelet":
            known = (self.store.certificate(node),)
        elif name == "member":
            known = (self.store.certificate(""),)
        return scheme == "Basic" and any(hmac.compare_digest(password.encode(), p.encode()) for p in known)

    def health(self, path: str) -> str:
        """Answer /readyz, /livez and /healthz. Raises ErrorAnswer."""
        if path != "/livez" and not self.has_quorum():
            time.sleep(ETCD_TIMEOUT)
            raise ErrorAnswer(
                HTTPStatus.INTERNAL_SERVER_ERROR, "[-]etcd failed: reason withheld\nreadyz check failed\n"
            )
        return "ok"

    def nodes(self) -> dict[str, Any]:
        """Return the NodeList. Raises ErrorAnswer."""
        if not self.has_quorum():
            raise ErrorAnswer(HTTPStatus.SERVICE_UNAVAILABLE, "etcdserver: no leader")
        items = [_node(name, node, ready) for name, node, ready in self.store.nodes(self._grace)]
        if self.has_custom_cni:
            require_pod_network(items, self.store)
        return {"kind": "NodeList", "apiVersion": "v1", "metadata": {"resourceVersion": "1"}, "items": items}

    def node_leases(self) -> list[dict[str, Any]]:
        """Return the Leases of the kubelets. Raises ErrorAnswer."""
        if not self.has_quorum():
            raise ErrorAnswer(HTTPStatus.SERVICE_UNAVAILABLE, "etcdserver: no leader")
        return [_lease(name, node) for name, node, _ in self.store.nodes(self._grace) if "renewed" in node]

    def endpoints(self) -> dict[str, Any]:
        """Return the Endpoints of the Service `kubernetes`: the leases in this datastore, and the other servers."""
        recent = time.monotonic() - SILENT
        members = self.store.members()
        others = {str(urlsplit(url).hostname) for name, url in members.items() if self.heard.get(name, recent) > recent}
        addresses = [{"ip": address} for address in sorted({*self.store.leases(), *others})]
        return {"kind": "Endpoints", "subsets": [{"addresses": addresses, "ports": [{"port": self.port}]}]}

    def addresses(self) -> list[str]:
        """Return the addresses of all nodes, as flannel learns them from the API server."""
        return [str(node["ip"]) for _, node, _ in self.store.nodes(self._grace)]

    def delete_node(self, name: str) -> None:
        """Delete a node. k3s also removes its etcd member (pkg/etcd/member_controller.go); k0s does not.

        Raises ErrorAnswer if etcd refuses. The Node then stays, as it does behind the finalizer of k3s. The Node of
        the only member goes without that member, as it does once the conformance check has removed the finalizer.
        """
        is_only_member = self.store.kind == "etcd" and list(self.store.members()) == [name]
        if self.members_are_nodes and not is_only_member:
            self.remove_member(name)
        self.store.forget(name)

    def remove_member(self, name: str) -> None:
        """Remove a server, by the rule of etcd's mayRemoveMember. Raises ErrorAnswer.

        An unreachable member may always go. Any other may go if a majority of the remaining ones is reachable.
        """
        answering = self._answering()
        if self.store.kind == "etcd" and name in answering:
            remaining = len(self.store.members()) - 1
            if remaining == 0:
                raise ErrorAnswer(HTTPStatus.SERVICE_UNAVAILABLE, TOO_FEW_MEMBERS)
            if 2 * (len(answering) - 1) <= remaining:
                raise ErrorAnswer(HTTPStatus.SERVICE_UNAVAILABLE, UNHEALTHY)
        self.store.remove_member(name)

    def add_member(self, name: str, url: str) -> None:
        """Add a server and mark it as reachable. Raises ErrorAnswer while another server is unreachable."""
        members = self.store.members()
        if self.store.kind == "etcd" and name not in members and len(self._answering()) < len(members):
            raise ErrorAnswer(HTTPStatus.SERVICE_UNAVAILABLE, UNHEALTHY)
        self.heard[name] = time.monotonic()
        self.store.add_member(name, url)

    def beat(self, headers: Mapping[str, str], body: Mapping[str, Any]) -> dict[str, Any]:
        """Process a k3s agent's heartbeat. Return the list of servers and the agent's certificate.

        The names in `headers` must be in lower case.

        Raises ErrorAnswer.
        """
        if not self.has_quorum():
            raise ErrorAnswer(HTTPStatus.SERVICE_UNAVAILABLE, "etcdserver: no leader")
        name = headers.get("k3s-node-name", "")
        password = headers.get("k3s-node-password", "")
        try:
            labels = tuple(str(label) for label in body["labels"])
            taints = tuple(str(taint) for taint in body.get("taints", ()))
            beat = Heartbeat(name, password, str(body["ip"]), (), labels, taints)
        except KeyError, TypeError:
            raise ErrorAnswer(HTTPStatus.BAD_REQUEST, "not a node") from None
        if not name or not password:
            raise ErrorAnswer(HTTPStatus.BAD_REQUEST, "node name and password must be set")
        try:
            self.store.beat(beat, is_first=body.get("first") is True)
        except PermissionError:
            log("error", f"Node password validation failed for '{name}'")
            raise ErrorAnswer(HTTPStatus.FORBIDDEN, _REJECTED) from None
        is_first = body.get("first") is True
        return {
            "servers": list(self.store.members().values()),
            "nodes": self.addresses(),
            "registry": [5001, self.port] if self.critical.get("embedded-registry") == "true" else [],
            "certificate": self.store.certificate(name),
            "kubelet": asdict(issue_identity(self.store.client_authority(), name)) if is_first else None,
        }


def _lease(name: str, node: Mapping[str, Any]) -> dict[str, Any]:
    renewed = f"{datetime.fromtimestamp(node['renewed'], UTC):%Y-%m-%dT%H:%M:%S.%fZ}"
    metadata = {"namespace": "kube-node-lease", "name": name, "uid": f"lease-{name}-{node['life']}"}
    spec = {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": renewed}
    return {"kind": "Lease", "apiVersion": "coordination.k8s.io/v1", "metadata": metadata, "spec": spec}


def _node(name: str, node: Mapping[str, Any], ready: bool) -> dict[str, Any]:
    labels = {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux"}
    labels |= {f"node-role.kubernetes.io/{role}": "true" for role in node["roles"]}
    labels |= {key: value for key, _, value in (text.partition("=") for text in node["labels"])}
    condition = {
        "type": "Ready",
        "status": "True" if ready else "Unknown",
        "reason": "KubeletReady" if ready else "NodeStatusUnknown",
        "message": "the fake posts ready status" if ready else "Kubelet stopped posting node status.",
    }
    addresses = [{"type": "InternalIP", "address": node["ip"]}, {"type": "Hostname", "address": name}]
    information = {
        "kubeletVersion": running_version(),
        "osImage": "stand-in",
        "containerRuntimeVersion": "none (fake)",
    }
    identity = {"uid": f"{name}-{node['created']}-{node['life']}", "resourceVersion": str(node["beats"])}
    spec = {key: node[key] for key in ("unschedulable", "taints") if node[key]}
    if ":" not in node["ip"]:  # the fake has a pod network only over IPv4
        spec["podCIDRs"] = [str(flannel.Node(node["ip"]).share)]
    return {
        "metadata": {"name": name, "labels": labels, "creationTimestamp": node["created"], **identity},
        "spec": spec,
        "status": {
            "addresses": addresses,
            "allocatable": {"cpu": "4", "memory": "8Gi", "ephemeral-storage": "50Gi", "pods": "110"},
            "conditions": [condition],
            "nodeInfo": information,
        },
    }
