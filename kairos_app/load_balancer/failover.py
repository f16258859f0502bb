"""Keeps the clients of the Kubernetes API on this machine working when a master is lost.

It closes their connections to a dead master, and serves one local address that leads to a live master.
See docs/explanation/vpn.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import hashlib
import logging
import socket
import sys
import time
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, replace
from functools import partial
from ipaddress import IPv4Network, ip_address
from typing import Any

from kairos_app.kubeconfig.api_servers import api_addresses, balancer_port, is_ready, needs_balancer, ranked_servers
from kairos_app.load_balancer.tcp_proxy import Balancer, connect_first
from kairos_core.agent.agent import Node
from kairos_core.agent.assembly import network_block
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.view import ApiServer, View
from kairos_core.model import Address, Finding, Severity
from kairos_core.runtime.clock import wait_until_set
from kairos_core.runtime.peer_services import FORWARD_SERVICE
from kairos_core.system.files import lock, make_private_directory
from kairos_sdk.host.connections import close_connections, has_connections, kernel_lacks_closing
from kairos_sdk.system.directories import runtime_directory
from kairos_sdk.system.sockets import list_ports_command

logger = logging.getLogger(__name__)

INTERVAL = 1.0
"""Seconds between two checks of the masters."""

PROBE_TIMEOUT = 2.0
"""Seconds in which an API server must accept a connection to count as running: time for one lost SYN. Lowering it
fails over sooner, and may close working connections on a slow link."""

EAGER = 60.0
"""Seconds after the loss of a master during which its connections are closed at each check. Once is not enough: k3s'
own load balancer dials the dead master again, and some versions of k3s have no timeout."""

RELAXED_INTERVAL = 10.0
"""Seconds between two closings of a lost master's connections, after the first EAGER seconds."""

type Forward = Callable[[socket.socket], Coroutine[Any, Any, None]]


@dataclass(frozen=True, slots=True, kw_only=True)
class PortReadiness:
    """`problem` is empty if kubectl can connect through a bridge. Otherwise it has lasted for `seconds`."""

    problem: str = ""
    seconds: float = 0.0
    is_port_taken: bool = False  # by another program, so waiting does not help


class LocalPort:
    """The listening port of a cluster's local load balancer. If kubeconfigs cannot use the port, `error` says why.

    An agent and a bridge of the same cluster may run on one machine, and then either may serve the port. An abstract
    socket named after the cluster distinguishes that case from an unrelated process that uses the port. On macOS
    and Windows, a lock file does.
    """

    def __init__(self, cluster_id: str) -> None:
        self.cluster_id = cluster_id
        self.address = Address("127.0.0.1", balancer_port(cluster_id))
        self.listener: socket.socket | None = None
        self.error = ""
        self._sockets = contextlib.ExitStack()

    def open(self) -> None:
        """Listen on the load balancer's port, unless this or another process of the cluster already listens there."""
        if self.listener is not None:
            return
        error = ""
        try:
            if self._claim():
                listener = self._sockets.enter_context(socket.create_server((self.address.host, self.address.port)))
                listener.setblocking(False)
                self.listener = listener
        except OSError as failure:
            error = (
                f"the API load balancer cannot listen on {self.address} ({str(failure.strerror).partition(' (')[0]}), "
                "so kubeconfigs from this machine name a single master. Stop the process that uses the port; to find "
                f"it: {list_ports_command(self.address.port)}"
            )
        if self.listener is None:
            self.close()
        if error and error != self.error:
            logger.warning("%s", error)
        self.error = error

    def close(self) -> None:
        """Close the load balancer's listening port."""
        self.listener = None
        self._sockets.close()

    def _claim(self) -> bool:
        """Lock the load balancer; False if another process has the lock. Raises OSError."""
        name = hashlib.sha256(self.cluster_id.encode()).hexdigest()
        try:
            if sys.platform == "linux":
                self._sockets.enter_context(socket.socket(socket.AF_UNIX)).bind(f"\0kairos-api/{name}")
            else:
                make_private_directory(runtime_directory())
                lock(self._sockets.enter_context((runtime_directory() / f"{name}.lock").open("a")).fileno())
        except OSError as error:
            if error.errno not in (errno.EADDRINUSE, errno.EAGAIN):
                raise
            return False
        return True


class Failover:
    """Keeps the Kubernetes API clients on this machine connected to a live master.

    The callback `look` returns the cluster's current state.

    With `closes_all` it closes every process's connections to a dead master, else only the load balancer's.
    `find_forward` returns a function that serves the listener if this machine has no route to a server, else None.
    With `always_listens` it serves the local port even for a single master, so that a bridge with root can replace a
    bridge without root, whose kubeconfigs name that port. `forward_problem` says why the forward does not work, or "".
    Time in which `is_searching` is true does not count as an outage.
    """

    def __init__(  # noqa: PLR0913 - keyword options
        self,
        look: Callable[[], tuple[View, Decision | None]],
        *,
        closes_all: bool,
        find_forward: Callable[[ApiServer], Forward | None] = lambda _: None,
        always_listens: bool = False,
        forward_problem: Callable[[], str] = str,
        is_searching: Callable[[], bool] = bool,
    ) -> None:
        self._forward_problem = forward_problem
        self._is_searching = is_searching
        self._worked_at = time.monotonic()
        self._always_listens = always_listens
        self._read_view = look
        self._closes_all = closes_all
        self._find_forward = find_forward
        self._balancer = Balancer(lambda: [Address(server.endpoint, server.port) for server in self._servers()])
        self._port: LocalPort | None = None
        self._wake = asyncio.Event()

    @property
    def is_in_use(self) -> bool:
        """Whether the load balancer has a connection. A port forward counts its own."""
        return self._balancer.is_in_use

    def refresh(self) -> None:
        """Open the local port now if the cluster is known, and not at the next check."""
        if decision := self._read_view()[1]:
            self._listen(decision)
        self._wake.set()

    @property
    def error(self) -> str:
        """The reason why the required load balancer is not running, or "" if there is no problem."""
        return self._port.error if self._port else ""

    def examine(self) -> list[Finding]:
        """Report a node whose kernel cannot close the connections to a lost master, if there is another master."""
        decision = self._read_view()[1]
        if not self._closes_all or decision is None or not decision.masters or not kernel_lacks_closing():
            return []
        message = (
            "this kernel cannot close the connections to a lost master, so applications may recover later from its loss"
        )
        remedy = "if that matters, use a kernel with CONFIG_INET_DIAG_DESTROY"
        return [Finding("kernel", Severity.NOTE, message, remedy, code="cannot-close-connections")]

    def readiness(self) -> PortReadiness:
        """Open the local port if the cluster is known, and return whether kubectl on this bridge can connect now."""
        if self._always_listens:
            self.refresh()
        if not (problem := self._problem()):
            return PortReadiness()
        seconds = time.monotonic() - self._worked_at
        return PortReadiness(problem=problem, seconds=seconds, is_port_taken=problem == self.error)

    def _problem(self) -> str:
        view, decision = self._read_view()
        if decision is None:
            return "the nodes have not formed a cluster yet"
        if not (servers := ranked_servers(view, decision)):
            return "no master has started Kubernetes yet"
        if self._find_forward(servers[0]) is None:
            return ""  # a kubeconfig may name a master's own address
        if self._port is None or self._port.listener is None:
            return self.error  # without an error, another bridge of this cluster serves the port
        problem = self._forward_problem()
        return problem and f"cannot reach the master: {problem}"

    async def _time_outages(self) -> None:
        while True:
            await asyncio.sleep(INTERVAL)
            if not self._problem() or self._is_searching():
                self._worked_at = time.monotonic()

    def local_address(self, view: View, decision: Decision) -> Address | None:
        """Return the address of the load balancer; None if the cluster needs none, or its port is taken.

        A machine without a route to the masters needs it even for a single master.
        """
        if not needs_balancer(view, decision) and not any(map(self._find_forward, ranked_servers(view, decision))):
            return None
        return self._listen(decision)

    def _listen(self, decision: Decision) -> Address | None:
        if self._port is None:
            self._port = LocalPort(decision.cluster_id)
        self._port.open()
        return self._port.address if self._port.cluster_id == decision.cluster_id and not self._port.error else None

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._close_lost())
            if self._always_listens:
                tasks.create_task(self._time_outages())
            try:
                while True:
                    await self._serve()
            finally:
                self._release()

    def _servers(self) -> list[ApiServer]:
        view, decision = self._read_view()
        return ranked_servers(view, decision) if decision else []

    def _release(self) -> None:
        if self._port is not None:
            self._port.close()
            self._port = None

    async def _serve(self) -> None:
        """Accept connections on the local API port until the cluster changes.

        If the port is forwarded to one master, also return when a better master appears.
        """
        view, decision = self._read_view()
        if self._port is not None and (decision is None or decision.cluster_id != self._port.cluster_id):
            self._release()
        if decision is not None and self._always_listens:
            self._listen(decision)
        elif decision is not None:
            self.local_address(view, decision)
        port = self._port
        servers = self._servers()
        if port is None or port.listener is None or not servers:
            self._wake.clear()
            await wait_until_set(self._wake, INTERVAL)
            return
        forward = self._find_forward(servers[0])
        async with asyncio.TaskGroup() as tasks:
            serving = tasks.create_task((forward or self._balancer.run)(port.listener))
            while self._is_current(port, servers[0], is_forward=forward is not None):  # noqa: ASYNC110 - polls a view
                await asyncio.sleep(INTERVAL)
            serving.cancel()

    def _is_current(self, port: LocalPort, server: ApiServer, *, is_forward: bool) -> bool:
        view, decision = self._read_view()
        if decision is None or decision.cluster_id != port.cluster_id:
            return False
        servers = ranked_servers(view, decision)
        if not is_forward:
            return not servers or self._find_forward(servers[0]) is None
        return server in servers and (is_ready(view, server) or server == servers[0])

    async def _close_lost(self) -> None:
        """Close the connections to each dead master whose API server is down.

        Revoked and replaced masters are also checked for a while.
        """
        seen: dict[Address, float] = {}  # when each address was last live, or first known
        relaxed_at = 0.0
        while True:
            await asyncio.sleep(INTERVAL)
            view, decision = self._read_view()
            if decision is None or not decision.masters:
                continue
            addresses = api_addresses(view, decision)
            now = time.monotonic()
            seen = {address: at for address, at in seen.items() if address in addresses.dead or now < at + EAGER}
            seen = dict.fromkeys(addresses.dead, now) | seen | dict.fromkeys(addresses.live, now)
            lost = [address for address in seen if address not in addresses.live]
            if now >= relaxed_at:
                relaxed_at = now + RELAXED_INTERVAL
            else:
                lost = [address for address in lost if now < seen[address] + EAGER]
            if addresses.remote:
                await asyncio.gather(*(self._close_if_down(address, addresses.remote) for address in lost))

    async def _close_if_down(self, lost: Address, live: Sequence[Address]) -> None:
        """Close the connections to a dead master if its API server is down and another API server is reachable.

        Gossip alone cannot tell a power cut from a stopped agent, or from this machine losing its own link.
        """
        is_used = self._balancer.uses(lost) or (self._closes_all and await asyncio.to_thread(_has_clients, lost))
        if not is_used or await _answers([lost]) or not await _answers(live):
            return
        closed = self._balancer.drop(lost)
        if self._closes_all:
            closed = max(closed, await asyncio.to_thread(_close_clients, lost))
        if closed:
            logger.info("closed %d connections to the API server of a lost master, %s", closed, lost)


def _has_clients(server: Address) -> bool:
    from kairos_sdk.host.service_connections import find_redirected  # noqa: PLC0415 - only after a master's loss

    return has_connections(server) or bool(find_redirected(server))


def _close_clients(server: Address) -> int:
    """Close the connections of pods too. An ingress controller would miss all changes of Services for 45 s."""
    from kairos_sdk.host.service_connections import close_flows, find_redirected  # noqa: PLC0415

    return close_connections(server) + close_flows(find_redirected(server))


async def _answers(servers: Sequence[Address]) -> bool:
    found = await connect_first(servers, PROBE_TIMEOUT)
    if found is not None:
        found[1][1].close()
    return found is not None


def failover_of(node: Node) -> Failover:
    """Return the failover for an agent or a bridge. It does nothing until it runs."""
    return Failover(
        partial(_look, node),
        closes_all=node.kind == "node",
        find_forward=partial(_find_forward, node),
        always_listens=node.kind == "operator",
        forward_problem=lambda: getattr(node.parts.peer_services.get(FORWARD_SERVICE), "client_problem", ""),
        is_searching=lambda: bool(node.reconciler.search_reason),
    )


def _look(node: Node) -> tuple[View, Decision | None]:
    """Return the cluster's state. The local port of a bridge never leads to an elastic IP, because a laptop moves."""
    view = node.reconciler.view
    return through_vpn(node, view) if node.kind == "operator" else view, node.reconciler.actions.decision


def through_vpn(node: Node, view: View) -> View:
    """Return the view with each master's address in the VPN in place of an elastic IP, if Kubernetes uses the VPN."""
    servers = tuple(s.without_elastic_ip() if s.node_ip and _is_in_vpn(node, s.node_ip) else s for s in view.servers)
    return view if servers == view.servers else replace(view, servers=servers)


def _find_forward(node: Node, server: ApiServer) -> Forward | None:
    """Return a port forward to an API server in the VPN. Only `kairos bridge` without a VPN tunnel gets one."""
    run_client = getattr(node.parts.peer_services.get(FORWARD_SERVICE), "run_client", None)
    # A laptop may have an overlay's plugin without being in that overlay.
    has_tunnel = node.parts.networks and node.reconciler.attachments.error is None
    if node.kind != "operator" or has_tunnel or run_client is None:
        return None
    if not _is_in_vpn(node, server.endpoint):
        return None
    return partial(run_client, node.job_host, Address(server.endpoint, server.port))


def _is_in_vpn(node: Node, host: str) -> bool:
    is_leased = any(each.is_in_vpn and each.address == host for each in node.job_host.members())
    # The subnet also decides, because the entry with a master's lease may arrive after the one with its API server.
    return is_leased or _is_in(host, network_block(node.config).vpn_subnet)


def _is_in(host: str, subnet: IPv4Network | None) -> bool:
    with contextlib.suppress(ValueError):
        return subnet is not None and ip_address(host) in subnet
    return False
