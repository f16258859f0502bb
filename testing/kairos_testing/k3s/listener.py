"""The fake server's TLS port, which passes HTTP requests to `Api`."""

from __future__ import annotations

import http.server
import json
import os
import re
import socket
import ssl
import sys
from collections.abc import Mapping
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import parse_qsl

from kairos_testing.k3s import leader, objects, running_version
from kairos_testing.k3s.api import Api, ErrorAnswer
from kairos_testing.k3s.guest import keep_to_loopback
from kairos_testing.k3s.lists import Collection
from kairos_testing.k3s.log import Fatal, log
from kairos_testing.k3s.network import bracketed

MAX_REQUEST = 1 << 20
"""The maximum size of a request in bytes, which bounds the memory that a client can use."""

IDLE_TIMEOUT = 90
"""Seconds after which a connection without a request is closed, as by the real API server."""

_NODE_LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"


class _ApiHandler(http.server.BaseHTTPRequestHandler):
    """Parses the HTTP requests of one connection, and passes them to `Api`."""

    api: ClassVar[Api]
    authority: ClassVar[str]
    server: _Listener
    timeout = IDLE_TIMEOUT
    disable_nagle_algorithm = True  # as in Go; otherwise a body would wait for the acknowledgement of its headers
    protocol_version = "HTTP/1.1"
    server_version = "fake k3s"
    sys_version = ""

    def setup(self) -> None:
        self.request.settimeout(self.timeout)
        self.request.do_handshake()  # here instead of at accept, so that an idle client blocks no other
        super().setup()

    def do_GET(self) -> None:
        self._answer()

    do_POST = do_DELETE = do_PUT = do_PATCH = do_GET

    def _answer(self) -> None:
        try:
            text = self._route(self.path.partition("?")[0])
            status = HTTPStatus.OK
            if re.search("[?&]watch=(1|true)", self.path):
                self._watch()
                return
        except ErrorAnswer as answer:
            status = answer.status
            text = answer.text or _status(answer.status)
        data = text.encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json" if text[:1] in "{[" else "text/plain")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def _watch(self) -> None:
        """Send the events of a collection that the client may list. Only HTTP/1.1 has chunks."""
        path, _, query = self.path.partition("?")
        collection = self._nodes() if path == "/api/v1/nodes" else objects.collection_of(self.api.store, path)
        self.send_response(HTTPStatus.OK)
        is_chunked = self.request_version == "HTTP/1.1"
        self.send_header(*(("Transfer-Encoding", "chunked") if is_chunked else ("Connection", "close")))
        self.end_headers()
        for event in collection.watch(query, lambda: self.server.is_open):
            line = f"{_encode(event)}\n".encode()
            self.wfile.write(b"%x\r\n%b\r\n" % (len(line), line) if is_chunked else line)
        if is_chunked:
            self.wfile.write(b"0\r\n\r\n")

    def _nodes(self) -> Collection:
        return Collection(self.api.store, "nodes", lambda: self.api.nodes()["items"])

    def _route(self, path: str) -> str:
        body = self._body()
        if path in ("/ping", "/cacerts"):
            return "pong" if path == "/ping" else self.authority
        if path.startswith("/v1-k3s/") or path == "/db/snapshot":
            return self._supervisor(path.removeprefix("/v1-k3s/"), body)
        subject = self._subject()
        if ("organizationName", "system:nodes") in subject:
            return self._for_kubelet(path, dict(subject)["commonName"].removeprefix("system:node:"))
        if ("organizationName", "system:masters") not in subject:
            raise ErrorAnswer(HTTPStatus.UNAUTHORIZED)
        return self._administration(path, body)

    def _for_kubelet(self, path: str, name: str) -> str:
        """Let a kubelet read, list and watch its own Node and the Services, as the Node authorizer does.

        k0s also lets it read the worker profiles.
        """
        fields = dict(parse_qsl(self.path.partition("?")[2])).get("fieldSelector")
        is_own_node = path == f"/api/v1/nodes/{name}" or (path, fields) == ("/api/v1/nodes", f"metadata.name={name}")
        is_services = re.fullmatch("/api/v1(/namespaces/[^/]+)?/services", path)
        is_profile = path.startswith("/api/v1/namespaces/kube-system/configmaps/worker-config-")
        if self.command != "GET" or not (is_own_node or is_services or is_profile):
            raise ErrorAnswer(HTTPStatus.FORBIDDEN)
        if is_services:
            self.api.health("/readyz")  # a list needs a quorum
        return self._administration(path, {})

    def _administration(self, path: str, body: Mapping[str, Any]) -> str:  # noqa: PLR0911 - one for each route
        if path in ("/readyz", "/livez", "/healthz"):
            return self.api.health(path)
        if path == "/version":
            return json.dumps({"major": "1", "minor": "0", "gitVersion": running_version()})
        if path == "/api/v1/nodes":
            return _encode({"kind": "NodeList", "apiVersion": "v1", **self._nodes().page(self.path.partition("?")[2])})
        if path.startswith("/api/v1/nodes/"):
            return self._one_node(path.removeprefix("/api/v1/nodes/"), body)
        if path == "/api/v1/namespaces/default/endpoints/kubernetes":
            return json.dumps(self.api.endpoints())
        if path == "/stand-in/members":
            return self._members(body)
        if path == "/stand-in/objects":
            return json.dumps(self.api.store.objects())
        if self.command != "GET":
            written = leader.write(self.api, self.command, self.path, body)
            self._audit(path)
            return _encode(written)
        if path.startswith(_NODE_LEASES):
            return _encode(self._node_leases(path.removeprefix(_NODE_LEASES).lstrip("/")))
        answer = objects.answer(self.api.store, self.command, self.path, body)
        if "items" in answer and "as=PartialObjectMetadataList" in self.headers.get("Accept", ""):
            answer = {**answer, "items": [{"metadata": each["metadata"]} for each in answer["items"]]}
        return _encode(answer)

    def _audit(self, path: str) -> None:
        """Append a deletion's path and client to the file that KAIROS_FAKE_DELETIONS names, if it is set."""
        if self.command == "DELETE" and (file := os.environ.get("KAIROS_FAKE_DELETIONS")):
            with Path(file).open("a") as deletions:
                deletions.write(f"{path} {self.headers.get('User-Agent', '')}\n")

    def _node_leases(self, name: str) -> Any:
        """Return one kubelet's Lease, or a page of all. They cannot be watched."""
        if not name:
            return Collection(self.api.store, "node-leases", self.api.node_leases).page(self.path.partition("?")[2])
        with suppress(ErrorAnswer):  # a test may have written its own
            return objects.answer(self.api.store, "GET", self.path, {})
        for lease in self.api.node_leases():
            if lease["metadata"]["name"] == name:
                return lease
        raise ErrorAnswer(HTTPStatus.NOT_FOUND)

    def _one_node(self, name: str, body: Mapping[str, Any]) -> str:
        found = [item for item in self.api.nodes()["items"] if item["metadata"]["name"] == name]
        if not found:
            raise ErrorAnswer(HTTPStatus.NOT_FOUND)
        if self.command == "DELETE":
            self.api.delete_node(name)
        if self.command == "PATCH" and body == {"spec": {"unschedulable": True}}:
            self.api.store.cordon(name)
        elif self.command == "PATCH":
            spec = {**found[0]["spec"], **body.get("spec", {})}
            labels = body.get("metadata", {}).get("labels", {})
            # Each part is replicated by itself, so an unchanged one must not undo a write to another server.
            if labels or "unschedulable" in body.get("spec", {}):
                self.api.store.patch(name, is_cordoned=spec.get("unschedulable") is True, labels=labels)
            if "taints" in body.get("spec", {}):
                self.api.store.taint(name, spec["taints"] or [])
        return json.dumps({"kind": "Node", "apiVersion": "v1", **found[0]})  # only the items of a list lack these

    def _members(self, body: Mapping[str, Any]) -> str:
        """Return the etcd members. For a DELETE request, first remove the member that the request body names."""
        self.api.nodes()  # without a quorum this raises, as for nodes
        if self.command == "DELETE":
            self.api.remove_member(str(body.get("name")))
        return json.dumps(self.api.store.members())

    def _supervisor(self, path: str, body: Mapping[str, Any]) -> str:  # noqa: PLR0911 - one for each route
        users = {"node": ("node",), "config": ("node", "server")}.get(path, ("server",))
        name = self.headers.get("k3s-Node-Name", "")
        if not any(self.api.is_admitted(user, self.headers.get("Authorization", ""), name) for user in users):
            log(
                "error",
                f"Failed to authenticate request from {self.client_address[0]}: invalid username/password",
            )
            raise ErrorAnswer(HTTPStatus.UNAUTHORIZED)
        if path == "node" and self.command == "POST":
            headers = {name.lower(): value for name, value in self.headers.items()}
            return json.dumps(self.api.beat(headers, body))
        if path == "config":
            return json.dumps(dict(self.api.critical))
        if path.startswith("news/"):
            return self.api.store.news_since(path.removeprefix("news/"))
        is_joining = path == "member" and self.command == "POST"
        if is_joining:
            self.api.add_member(str(body.get("name")), str(body.get("url")))
        if path == "state" and self.command == "POST":
            self.api.store.merge(body)
            return ""
        if is_joining or path in ("server-bootstrap", "state"):
            return json.dumps(self.api.store.copy())
        if path == "write" and self.command == "POST":
            return json.dumps(leader.write_for_follower(self.api, body))
        if path == "/db/snapshot" and self.command == "POST":
            return self.api.save_snapshot(body)
        if path == "encrypt/config" and self.command == "PUT":
            change = self.api.enable_encryption if body.get("enable") else self.api.rotate_keys
            change()
            return ""
        if path == "token" and self.command == "PUT":
            self.api.rotate(str(body.get("newToken", "")))
            return ""
        raise ErrorAnswer(HTTPStatus.NOT_FOUND)

    def _body(self) -> Mapping[str, Any]:
        length = self.headers.get("Content-Length", "0")
        if not length.isdecimal() or int(length) > MAX_REQUEST:
            self.close_connection = True  # the unread body is not a request
            raise ErrorAnswer(HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
        try:
            body = json.loads(self.rfile.read(int(length)) or b"{}")
        except ValueError, RecursionError:
            raise ErrorAnswer(HTTPStatus.BAD_REQUEST) from None
        return body if isinstance(body, dict) else {}

    def _subject(self) -> list[tuple[str, str]]:
        """Return the subject of the client's certificate; empty without one."""
        certificate = self.connection.getpeercert() or {}
        return [pair for name in certificate.get("subject", ()) for pair in name]

    def log_message(self, format: str, *args: object) -> None:
        """Log nothing, since k3s logs no requests."""


def _encode(document: object) -> str:
    """Return JSON as Go writes it, in which three characters take six bytes each."""
    return json.dumps(document).replace("<", "\\u003c").replace(">", "\\u003e").replace("&", "\\u0026")


def _status(status: HTTPStatus) -> str:
    reason = status.phrase.replace(" ", "")
    return json.dumps(
        {
            "kind": "Status",
            "apiVersion": "v1",
            "metadata": {},
            "status": "Failure",
            "message": status.phrase,
            "reason": reason,
            "code": int(status),
        }
    )


class _Listener(http.server.ThreadingHTTPServer):
    daemon_threads = True
    request_queue_size = 64
    context: ssl.SSLContext

    def __init__(self, address: tuple[str, int], handler: type[_ApiHandler]) -> None:
        self._connections: dict[int, socket.socket] = {}
        self.is_open = True
        super().__init__(address, handler)

    def finish_request(self, request: Any, client_address: Any) -> None:
        self._connections[id(request)] = request
        try:
            super().finish_request(request, client_address)
        finally:
            del self._connections[id(request)]

    def server_close(self) -> None:
        """Also end the kept connections, as the end of a process would."""
        super().server_close()
        for connection in list(self._connections.values()):
            with suppress(OSError):
                socket.socket.shutdown(connection, socket.SHUT_RDWR)  # SSLSocket's would disturb the reading thread
        self.is_open = False

    def server_bind(self) -> None:
        keep_to_loopback(self.socket)
        super().server_bind()

    def get_request(self) -> tuple[socket.socket, Any]:
        connection, address = super().get_request()
        return self.context.wrap_socket(connection, server_side=True, do_handshake_on_connect=False), address

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Log a bug of the fake, but ignore clients that disconnect or do not use TLS."""
        if not isinstance(sys.exception(), OSError):
            super().handle_error(request, client_address)


class _DualListener(_Listener):
    address_family = socket.AF_INET6

    def server_bind(self) -> None:
        self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        super().server_bind()


def listen(bind: str, port: int, api: Api, tls: Path) -> http.server.ThreadingHTTPServer:
    """Open the TLS port on the address `bind`, or by default on all IPv4 and IPv6 addresses. Raises Fatal."""
    authority = (tls / "server-ca.crt").read_text()
    handler = type("Handler", (_ApiHandler,), {"api": api, "authority": authority})
    dual = (not bind and socket.has_dualstack_ipv6()) or ":" in bind
    try:
        listener = (_DualListener if dual else _Listener)((bind, port), handler)
    except OSError as error:
        reason = f"listen tcp {bracketed(bind)}:{port}: bind: {os.strerror(error.errno or 0).lower()}"
        raise Fatal(f"Error: preparing server: failed to start supervisor listener: {reason}") from None
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(tls / "client-ca.crt"))
    context.verify_mode = ssl.CERT_OPTIONAL
    context.load_cert_chain(tls / "serving-kube-apiserver.crt", tls / "serving-kube-apiserver.key")
    listener.context = context
    return listener
