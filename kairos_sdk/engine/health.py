"""Checks the health of the Kubernetes API server, also at the elastic IP, and of the kubelet.

An agent keeps its connections to the API server, and uses watches for what rarely changes. While a watch does not work,
the agent polls instead.

- A GET request is repeated once on a new connection if the kept one was closed, or if the server's machine does not
  acknowledge the request within 1.5 s.
- Every other request has a connection of its own, and is never repeated.
- The kernel probes the connection of a silent watch. A dead one is found within 11 s for the Nodes, 17 s for the
  Services, and 102 s for the watches of plugins.
- The probes reach only the nearest proxy, such as the load balancer of a k3s agent. So the watches in this table are
  also restarted after a failed check, and when the watch of the node's own Node ends more than 5 s late.
- Renewed credentials get new connections at the next check. A connection is replaced when the server's certificate
  expires, and after an hour.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from kairos_core.kubernetes.api_requests import NAMES, exchange, read_response, request_server, silence
from kairos_core.kubernetes.connections import Server, reconnect
from kairos_core.kubernetes.credentials import Credentials, parse_kubeconfig, with_server
from kairos_core.model import Address, EngineState
from kairos_sdk.host.loopback import on_loopback

__all__ = ["ElasticIp", "FailureTimer", "ServerHealth", "ask_server", "server_health"]

TRUSTED = 10.0
"""Seconds between a successful check of the elastic IP and the next check."""

GRACE = 40.0
"""Seconds for which the elastic IP may be unreachable. When its holder dies, another master takes over once kube-vip's
15-second lease expires, and neighbours need a few more seconds to notice."""

FAILED_AFTER = 60.0
"""Seconds after which a node that is no longer ready has failed. The agent may have missed a quick restart of the
service, and a lower value would report the following start as a failure."""


@dataclass(frozen=True, slots=True)
class ServerHealth:
    """The health of an API server: why it is not ready ("" if it is), and the names of the cluster's nodes."""

    trouble: str = ""
    nodes: tuple[str, ...] = ()
    lacks_etcd: bool = field(default=False, compare=False)
    """True if a readiness check for etcd fails. `trouble` names it too."""


async def server_health(kubeconfig: str) -> ServerHealth:
    """Check the API server named in an admin kubeconfig. Connection and file errors are returned, not raised."""
    if (health := await _check_readiness(kubeconfig)).trouble:
        return health
    try:
        return ServerHealth(nodes=await node_names(parse_kubeconfig(kubeconfig)))
    except OSError as error:
        return ServerHealth(silence(error))


async def server_trouble(kubeconfig: str) -> str:
    """Return why the API server named in an admin kubeconfig is not ready, or "" if it is."""
    return (await _check_readiness(kubeconfig)).trouble


async def _check_readiness(kubeconfig: str) -> ServerHealth:
    try:
        status, text = await ask_server(parse_kubeconfig(kubeconfig), "/readyz")
    except (OSError, ValueError) as error:
        return ServerHealth(silence(error))
    if status == 200:
        return ServerHealth()
    failed = _failed_checks(text)
    lacks_etcd = "etcd" in failed or "etcd-readiness" in failed
    return ServerHealth(f"the API server is not ready: {_describe(status, failed)}", lacks_etcd=lacks_etcd)


async def ask_server(credentials: Credentials, path: str, accept: str = NAMES) -> tuple[int, str]:
    """Return the status code and text of the API server's answer. Raises OSError or TimeoutError."""
    try:
        return await request_server(credentials, f"GET {path}", {"Accept": accept})
    except OSError:
        reconnect(credentials.address)  # the watches of a paused server would look current
        raise


async def readiness(credentials: Credentials) -> str:
    """Return "ok", or a description of the API server's failing readiness checks. Raises OSError or TimeoutError."""
    status, text = await ask_server(credentials, "/readyz")
    return "ok" if status == 200 else _describe(status, _failed_checks(text))


def _failed_checks(text: str) -> list[str]:
    return [line[3:].split(" ")[0] for line in text.splitlines() if line.startswith("[-]")]


def _describe(status: int, failed: list[str]) -> str:
    others = [name for name in failed if not name.startswith("poststarthook/")]  # those are startup steps
    if others:
        return f"waiting for {', '.join(others)}"
    return "it is starting" if failed else f"status {status}"


async def ask_kubelet(port: int) -> bool:
    """Return True if the kubelet on this machine is healthy."""
    try:
        status, _ = await ask_local(port, "/healthz")
    except OSError, ValueError:
        return False
    return status == 200


async def ask_local(port: int, path: str) -> tuple[int, str]:
    """Return the status code and text of a plain HTTP server on loopback. Raises OSError or TimeoutError."""
    return await on_loopback(lambda host: read_response(exchange(Server(Address(host, port), None), f"GET {path}", {})))


async def node_names(credentials: Credentials) -> tuple[str, ...]:
    """Return the names of the cluster's nodes; empty if the server rejects the request. Raises OSError."""
    from kairos_sdk.kubernetes.mirrors import Scope, mirrored  # noqa: PLC0415 - only nodes with Kubernetes need it

    if (watched := mirrored(credentials, Scope("Node"), _name_of)) is not None:
        return tuple(sorted(watched))
    status, text = await ask_server(credentials, "/api/v1/nodes")
    if status != 200:
        return ()
    try:
        return tuple(sorted(_name_of(item) for item in json.loads(text)["items"]))
    except ValueError, KeyError, TypeError:
        return ()


def _name_of(node: Mapping[str, Any]) -> str:
    return str(node["metadata"]["name"])


class FailureTimer:
    """Distinguishes a node that is still starting from one that was ready and has failed.

    Use it only for faults of this machine. A worker that cannot reach a master has not failed.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._failing_since: float | None = None
        self._pid: int | None = None
        self.was_ready = False

    @property
    def has_failed(self) -> bool:
        """True if the node was ready, and a fault has lasted for `FAILED_AFTER` seconds."""
        return self._failing_since is not None and self._clock() - self._failing_since >= FAILED_AFTER

    def note_process(self, pid: int | None) -> None:
        """Record `Supervisor.process_id`. A restart between two checks must not turn a slow start into a failure."""
        if pid is not None and pid != self._pid:
            self._pid = pid
            self.forget()

    def note_ready(self) -> None:
        """Record that the node is ready."""
        self.was_ready = True
        self._failing_since = None

    def note_fault(self) -> EngineState:
        """Record that the service runs while its node is not ready, and return the state to report."""
        if self.was_ready and self._failing_since is None:
            self._failing_since = self._clock()
        return EngineState.FAILED if self.has_failed else EngineState.STARTING

    def forget(self) -> None:
        """Call this when the service has ended or was restarted."""
        self.was_ready = False
        self._failing_since = None


class ElasticIp:
    """Checks from this master whether an API server answers at the control plane's elastic IP."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._answered_at = float("-inf")

    async def trouble(self, kubeconfig: str, address: str) -> str:
        """Return why nodes cannot join through the elastic IP, or "" if they can. `kubeconfig` is this master's."""
        if self._clock() < self._answered_at + TRUSTED:
            return ""
        trouble = await server_trouble(with_server(kubeconfig, address))
        if not trouble:
            self._answered_at = self._clock()
        elif self._clock() >= self._answered_at + GRACE:
            return f"no node can join through the elastic IP {address}: {trouble}"
        return ""
