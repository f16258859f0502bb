"""One node: made from its configuration and plugins, and run until it is told to stop.

The decisions are those of the pure node (`kairos_core.node`). Each of its parts has a driver here:

    Transport ──datagrams──> GossipDriver ── Replica ──────────────> LedgerStore
    discoveries ──found────> Sessions ────── Dialler, Conversation ─> streams
    networks ──attachment──> Reconciler ──── Steering ─────────────> ElectionFile, EngineRunner
    the operator ──orders──> Trust ───────── Governance ───────────> OrderFile
                             Doorkeeper ──── Gate ─────────────────> the file of the roll
"""

from __future__ import annotations

import asyncio
import logging
import platform
import random
import time
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeAlias

from kairos_core.agent import assembly
from kairos_core.agent.clone_detection import CloneDetection
from kairos_core.agent.firewall_job import PortFilterJob
from kairos_core.agent.standalone import with_network
from kairos_core.agent.state_directory import StateDirectory
from kairos_core.agent.traffic import Meter, MeteredTransport
from kairos_core.cluster import roles
from kairos_core.config import Config
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import Terms, parse_token
from kairos_core.errors import KairosError
from kairos_core.gossip.membership import MAX_CANDIDATES
from kairos_core.gossip.state_machine import Gossip
from kairos_core.host.fingerprint import FingerprintFile
from kairos_core.host.lan_addresses import lan_addresses
from kairos_core.host.memory import keep_small
from kairos_core.interfaces import Discovery, Stream
from kairos_core.ledger.ledger import Ledger
from kairos_core.model import Address, PeerId, PodNetworks
from kairos_core.node.reconciler import Sources
from kairos_core.node.state_machine import DEPARTURE_TIME, LOOK_AT_ADDRESSES, PureNode
from kairos_core.registry.registry import PluginRegistry
from kairos_core.runtime.api_failover import Failover, Forward
from kairos_core.runtime.clock import SystemClock
from kairos_core.runtime.connectivity import publish_reach
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.jobs import JobRunner, NodeJobHost
from kairos_core.runtime.leases import Leases
from kairos_core.runtime.nat_traversal import GOSSIP, NatTraversal
from kairos_core.runtime.networks import NetworkRunner
from kairos_core.runtime.node_ip import wanted_addresses
from kairos_core.runtime.peer_services import FORWARD_SERVICE, PeerServices
from kairos_core.runtime.plugin_hosts import NodeCallbacks, NodeDiscoveryHost, NodeTransportHost, SharedResources
from kairos_core.runtime.reconciler_driver import ReconcilerDriver
from kairos_core.runtime.remote_leave import obey_leave_requests
from kairos_core.runtime.sessions import Sessions
from kairos_core.version import __version__

if TYPE_CHECKING:
    from kairos_core.cluster.view import ApiServer
    from kairos_core.crypto.identity import Identity
    from kairos_core.node.enrollment import TrustState
    from kairos_core.runtime.enrollment_driver import EnrollmentDriver
    from kairos_core.runtime.signed_orders_driver import OrderFile, SignedOrdersDriver

logger = logging.getLogger(__name__)

Work: TypeAlias = Coroutine[Any, Any, None]

DISCOVER_AGAIN = 5.0
"""Seconds until a discovery that failed is started again, and between looks at the static seeds."""


class Node:
    """One node of the network. `run` does all the work."""

    def __init__(
        self, config: Config, plugins: PluginRegistry, state: Path, kind: str = "node", keys: Sequence[Identity] = ()
    ) -> None:
        """Open the state directory and make the parts. Raises KairosError. `kind` is node or operator.

        `keys` are the operator's, on a bridge: with the right one it opens every secret of the network.
        """
        assembly.network_block(with_network(config, plugins))  # before anything is made on the disk
        self._state = StateDirectory(state)
        identity = self._state.identity()
        config = with_network(config, plugins, identity.exchange_key("alone").private_bytes_raw())
        self.config, self.plugins, self.kind = config, plugins, kind
        p2p = assembly.network_block(config)
        token = parse_token(p2p.network_token.get_secret_value())
        keyring = Keyring(token)
        orders = _load_orders(state, keyring.network, assembly.operator_of(p2p), token.kairos or Terms())
        guards_routes = assembly.guards_routes(config)
        election = self._state.election(keyring.network, p2p.network_id)
        durable = election.load()
        self.parts = assembly.make_parts(config, plugins, self._state.ledger_directory(), kind)
        if self.parts.engine is not None:
            self.parts.jobs["p2p.vpn.firewall"] = PortFilterJob(config, plugins)
        self.meter = Meter(time.monotonic)
        self.parts.transport = MeteredTransport(self.parts.transport, self.meter)
        self._keyring = keyring
        self.port, self.detours = 0, NatTraversal(self.parts.discoveries)
        self.discovery_errors: dict[str, str] = {}
        self._outside: Address | None = None
        engine = assembly.engine_offer(config, plugins) if kind == "node" else None
        spec = assembly.make_spec(config, keyring, durable, kind, engine)
        charter = None if orders is None else self._load_charter(orders, token.kairos or Terms(), (identity, *keys))
        sources = Sources(random.SystemRandom(), self._marks)
        self.driver = self._make_driver(identity)
        self._pure = PureNode(self.driver.replica, spec, durable, sources, charter)
        self._flush: asyncio.Handle | None = None
        self.sessions = Sessions(self.driver, self.parts.transport, self._serve_stream)
        self._host = NodeTransportHost(self.driver, keyring, self._receive, self.sessions.accept)
        self.trust, self.doorkeeper = self._govern(orders, guards_routes=guards_routes)
        self.leases = self._make_leases()
        self._around = self._make_surroundings()
        self._networks = NetworkRunner(self.driver, keyring, self.parts.networks, self._state.path, self._around)
        self.reconciler: ReconcilerDriver = ReconcilerDriver(
            self.driver, self._pure.steering, election.save, self._networks.attachments, self.parts.engine
        )
        self.twins = CloneDetection(self.driver, FingerprintFile(state), self._introduce)
        book = self.trust.book if self.trust else None
        self.job_host = NodeJobHost(
            self.driver,
            self.reconciler,
            self._state.path,
            self._kubernetes_goes_on,
            book=book,
            leases=self.leases,
            sessions=self.sessions,
        )
        self._services = PeerServices(self.parts.peer_services, self.job_host)
        self.jobs = JobRunner(self.parts.jobs, self.job_host)
        self.failover = Failover(
            lambda: (self.reconciler.view, self.reconciler.actions.decision),
            closes_all=kind == "node",
            find_forward=self._find_forward,
        )

    def _make_driver(self, identity: Identity) -> GossipDriver:
        def find_detour(peer: PeerId) -> Address | None:
            return self.detours.find(GOSSIP, self.port, peer)

        gossip = Gossip(identity, self._keyring, Ledger(self._keyring.network), random.SystemRandom(), find_detour)
        return GossipDriver(gossip, self.parts.transport, self.parts.store, SystemClock(), carries=self.kind == "node")

    def _load_charter(self, orders: OrderFile, terms: Terms, identities: Sequence[Identity]) -> TrustState:
        from kairos_core.runtime.enrollment_driver import load_trust_state  # noqa: PLC0415
        from kairos_core.trust.secret_rotation import SecretRotation  # noqa: PLC0415 - only networks with a key pay for it

        return load_trust_state(SecretRotation(self._keyring, orders.book, terms, *identities), self._state.path)

    def _govern(
        self, orders: OrderFile | None, *, guards_routes: bool
    ) -> tuple[SignedOrdersDriver | None, EnrollmentDriver | None]:
        governance, gate = self._pure.governance, self._pure.gate
        if orders is None or governance is None or gate is None:
            return None, None
        from kairos_core.runtime.enrollment_driver import EnrollmentDriver  # noqa: PLC0415 - only networks with a key pay for it
        from kairos_core.runtime.signed_orders_driver import SignedOrdersDriver  # noqa: PLC0415

        trust = SignedOrdersDriver(governance, orders, self.driver, guards_routes=guards_routes)
        return trust, EnrollmentDriver(gate, self.driver, self._state.path)

    def _make_leases(self) -> Leases:
        is_bridge = self.kind == "operator"
        return Leases(
            self.driver,
            None if is_bridge else self._state.path / f"holders-{self._keyring.network.hex()[:8]}",
            is_bridge=is_bridge,
            masters=self._masters,
            revoked=lambda: self.trust.book.revoked if self.trust else (),
        )

    def _masters(self) -> set[PeerId]:
        """Return the masters of the cluster; of two clusters that were decided apart, those of the one that stays."""
        actions = self.reconciler.actions
        decision = actions.fenced_by or actions.decision or actions.local.durable.ballots.decided
        return roles.masters(self.reconciler.look(), decision) if decision else set()

    def _make_surroundings(self) -> NodeCallbacks:
        return NodeCallbacks(
            waits=lambda: self.reconciler.is_waiting,
            goes_on=self._kubernetes_goes_on,
            pods=lambda: engine.pods if (engine := self.reconciler.engine) else PodNetworks(),
            detour=self.detours.find,
            mapped=self.detours.mapped,
            discoveries=self.parts.discoveries.values(),
            approvals=self.trust.approvals if self.trust else None,
            wanted_addresses=wanted_addresses(self.config),
            leases=self.leases,
        )

    async def run(self, serve: Callable[[Node], Work]) -> None:
        """Run the node for as long as `serve` lasts. Raises KairosError when it cannot start."""
        sessions = self.sessions
        self.port = await sessions.start(self._host)
        try:
            await self.driver.restore()
            await self.reconciler.recall()
            self.twins.begin()
            self.driver.tick()
            self._pure.start()
            self.driver.flush()
            await self._run_tasks(sessions, serve)
        finally:
            await sessions.close()
            await self.parts.transport.close()
            if self.has_left:
                self._state.forget(is_revoked=self.trust is not None and self.driver.me in self.trust.book.revoked)
            elif self.is_copy:
                self._state.renew()
                self._state.release()

    async def _run_tasks(self, sessions: Sessions, serve: Callable[[Node], Work]) -> None:
        """Run all tasks. The gossip driver ends last, so that last entries of the others are sent and saved."""
        driver = asyncio.create_task(self.driver.run(sessions))
        try:
            async with asyncio.TaskGroup() as tasks:
                background = [tasks.create_task(work) for work in self._works(sessions)]
                server = tasks.create_task(serve(self))
                ends = [tasks.create_task(event.wait()) for event in (self.reconciler.left, self.twins.is_copy)]
                await asyncio.wait({server, *ends, driver}, return_when=asyncio.FIRST_COMPLETED)
                for task in (*background, *ends):
                    task.cancel()
                if self.has_left:
                    await asyncio.wait(background)
                    self.driver.retire()
                    await asyncio.sleep(DEPARTURE_TIME)
                server.cancel()
        finally:
            if self.kind == "operator":
                self.driver.retire()
                await asyncio.sleep(0.05)  # lets the last datagrams leave
            driver.cancel()
            await asyncio.gather(driver, return_exceptions=True)
        if driver.done() and not driver.cancelled() and (error := driver.exception()):
            raise error

    def _works(self, sessions: Sessions) -> list[Work]:
        works: list[Work] = [self._act(self.reconciler.run), self._act(self._networks.run), self._follow_addresses()]
        works += [self.twins.run(self._has_kubernetes), keep_small(), self._act(self.jobs.run)]
        works.append(self._act(self.leases.run))
        if self.trust is not None:
            works.append(self.trust.sweep(self.reconciler))
            works.append(self.trust.run())
        elif self.kind == "node":  # a request to leave is not signed
            works.append(self._act(lambda: obey_leave_requests(self.driver, self.reconciler)))
        if self.doorkeeper is not None:
            works.append(self.doorkeeper.run())
        if self.kind == "node":
            works.append(publish_reach(self.driver, [each for each, _ in self.parts.networks], self.reconciler.look))
        works += [each.run() for each in (self.reconciler.engine, self.reconciler.expeller) if each is not None]
        loan = SharedResources(self._host, self.parts.transport.send, sessions.knock, self._state.path, self._be_seen)
        beacon = NodeDiscoveryHost(self._keyring, self.driver, self.port, sessions.found, loan, around=self._around)
        works += [self._discover(name, found, beacon) for name, found in self.parts.discoveries.items()]
        seeds = assembly.network_block(self.config).peers
        return [*works, self._dial_seeds(seeds, sessions)]

    async def _act(self, work: Callable[[], Work]) -> None:
        """Run a task that acts under this machine's identity, once it is certain that the identity is no copy."""
        await self.twins.is_certain.wait()
        await work()

    def _receive(self, data: bytes, source: Address) -> None:
        self.driver.tick()
        self._pure.receive_datagram(data, source)
        if self.trust is not None and self.driver.replica.output.orders is not None:  # only this flush saves them
            self.trust.flush()
        elif self._flush is None:  # once for all datagrams of this turn of the event loop
            self._flush = asyncio.get_running_loop().call_soon(self._flush_received)

    def _flush_received(self) -> None:
        self._flush = None
        self.driver.flush()

    async def _serve_stream(self, service: str, stream: Stream) -> None:
        await self._services.serve(service, stream)

    def _find_forward(self, server: ApiServer) -> Forward | None:
        """Return a forward to an API server that is in the VPN, if this is a bridge without a tunnel; else None."""
        run_client = getattr(self.parts.peer_services.get(FORWARD_SERVICE), "run_client", None)
        if self.kind != "operator" or self.parts.networks or run_client is None:
            return None
        if not any(each.is_in_vpn and each.address == server.endpoint for each in self.job_host.members()):
            return None
        return partial(run_client, self.job_host, Address(server.endpoint, server.port))

    async def _has_kubernetes(self) -> bool:
        """Say whether a new identity would lose a Kubernetes here; True for an operator, and where unknown."""
        try:
            engine = self.parts.engine
            return self.kind == "operator" or (engine is not None and await engine.service() is not None)
        except KairosError:  # it cannot be told
            return True

    async def _discover(self, name: str, discovery: Discovery, beacon: NodeDiscoveryHost) -> None:
        """Run one discovery; should it fail, say so and try again. The others go on."""
        while True:
            try:
                await discovery.run(beacon)
                return
            except KairosError as error:
                reason = str(error)
            except Exception as error:
                logger.exception("the discovery %s failed", name)
                reason = f"the discovery {name} failed: {error!r}"
            if self.discovery_errors.get(name) != reason:
                logger.warning("%s", reason)
            self.discovery_errors[name] = reason
            await asyncio.sleep(DISCOVER_AGAIN)

    async def _dial_seeds(self, seeds: tuple[Address, ...], sessions: Sessions) -> None:
        while seeds:
            for address in seeds:
                sessions.found(address)
            await asyncio.sleep(DISCOVER_AGAIN)

    async def _follow_addresses(self) -> None:
        await asyncio.sleep(LOOK_AT_ADDRESSES / 10)  # by then a router has told what it forwards
        while True:
            self._introduce()
            await asyncio.sleep(LOOK_AT_ADDRESSES)

    def _be_seen(self, outside: Address | None) -> None:
        """Take the address at which others see this node's socket, and tell the members."""
        self._outside = outside
        self._introduce()

    def _introduce(self) -> None:
        self.driver.tick()
        self._pure.steering.introduce()
        self.driver.flush()

    def _marks(self) -> dict[str, Any]:
        """Describe this machine for its `peers` entry: its system and its addresses, the external ones last.

        Peers in the same LAN must not try the router's address first: if that works, all they say goes by the router.
        """
        known = dict.fromkeys((self.detours.mapped(self.port), self._outside))
        outside = [address for address in known if address is not None]
        within = [Address(address.host, self.port) for address in lan_addresses()][: MAX_CANDIDATES - len(outside)]
        addresses = [str(address) for address in dict.fromkeys((*within, *outside))]
        value = {
            "addresses": addresses,
            "os": platform.system().lower(),
            "arch": platform.machine(),
            "version": __version__,
        }
        if nat := self.detours.reachability(self.port):
            value |= {"nat": str(nat)}
        return value | self.twins.marks

    def _kubernetes_goes_on(self) -> bool:
        """Say whether there is a Kubernetes on this machine that goes on when the agent ends."""
        engine = self.reconciler.engine
        return engine is not None and engine.outlives_agent and not self.has_left

    @property
    def has_left(self) -> bool:
        """Whether this machine has left the network for good: its state is to be forgotten."""
        return self.reconciler.left.is_set()

    @property
    def is_copy(self) -> bool:
        """Whether this machine has another's identity, from a copied disk: the next start makes one of its own."""
        return self.twins.is_copy.is_set()

    def started_at(self) -> float:
        """Return when the node was started (unix seconds)."""
        return self.reconciler.milestones.get("started", time.time())


def _load_orders(state: Path, network: bytes, operator: PeerId | None, terms: Terms) -> OrderFile | None:
    """Load the operator's orders; None in a network that names no key. Raises StoreError."""
    if operator is None:
        return None
    from kairos_core.runtime.signed_orders_driver import OrderFile, record_operator  # noqa: PLC0415 - only networks with a key

    return OrderFile(state, network, operator, record_operator(state, network, operator, terms.operator))
