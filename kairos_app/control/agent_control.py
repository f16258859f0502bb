"""Implements `Control` for the running node: the status, the ledger as JSON, and admin requests."""

from __future__ import annotations

import asyncio
import base64
import logging
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, TypeVar

from kairos_app.control.guests import await_inheritance, guests_of
from kairos_app.control.interface import NO_KEY, Control, NodeStatus
from kairos_app.control.machine_table import MachineTable
from kairos_app.control.peer_paths import find_paths
from kairos_app.control.ping import ping
from kairos_app.control.removal import describe_removal
from kairos_app.doctor.network_conflicts import examine_host_networks
from kairos_app.health.cluster_checks import ClusterFacts, examine
from kairos_app.health.duplicate_nodes import examine_addresses, examine_copies, examine_namesakes
from kairos_app.health.etcd_latency import examine_distance, examine_etcd_size
from kairos_app.health.ledger_usage import quota_warning
from kairos_app.health.peer_paths import examine_paths
from kairos_app.health.summary import as_warning, judge, left_out
from kairos_app.kubeconfig.rewrite import rewrite_kubeconfig, server_address
from kairos_app.load_balancer.failover import failover_of
from kairos_core.agent.agent import Node
from kairos_core.agent.traffic import Traffic, TunnelMeter, total
from kairos_core.cluster import leave_requests, roles
from kairos_core.cluster.api_servers import ranked_servers
from kairos_core.cluster.continuation import Change
from kairos_core.cluster.election import guarantee, largest_needed_to_start
from kairos_core.cluster.fencing import DISPUTED, is_disputed
from kairos_core.cluster.leases import held_by
from kairos_core.cluster.node_name import kubernetes_name
from kairos_core.cluster.role_authorization import may_set
from kairos_core.cluster.view import NodeEntry, View
from kairos_core.errors import ControlError, KairosError, NetworkError, StoreError
from kairos_core.gossip.wire import Life
from kairos_core.health.connectivity import examine_reach
from kairos_core.health.events import Event
from kairos_core.health.situation import Situation
from kairos_core.host.lan_addresses import is_linked
from kairos_core.interfaces import Discovery, Network, Stream
from kairos_core.interfaces.job import Job, JobHost, Metric
from kairos_core.ledger.buckets import CARRIED, PEERS, ROLES, SAVED_LABELS, Policy, policy_of
from kairos_core.ledger.entry import Entry
from kairos_core.model import API_PORT, Finding, PeerId, Role, Severity
from kairos_core.registry.providers import Kind
from kairos_core.runtime.admin_requests import NEEDS_ORDER, request_adoption, request_generation, request_leave
from kairos_core.runtime.belongings import set_aside_data_of
from kairos_core.runtime.connectivity import read_reaches
from kairos_core.runtime.master_reports import read_master_reports
from kairos_core.runtime.order_preview import OrderPreview
from kairos_core.runtime.plugin_hosts import read_topic

if TYPE_CHECKING:
    from kairos_core.interfaces.action import DashboardAction
    from kairos_core.trust.signed_orders import OrderBook

logger = logging.getLogger(__name__)

_T = TypeVar("_T")

_NAT = "NAT"
"""The name of the discovery check whose message appears in the status."""


class AgentControl(Control):
    """Carries out the HTTP API's requests on one running node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._driver, self._reconciler = node.driver, node.reconciler
        self._failover = failover_of(node)
        self._tunnels = TunnelMeter(time.monotonic)
        self._unattached: dict[str, Network] = {}

    async def run(self) -> None:
        """Balance the connections to the Kubernetes API, and take over a replaced machine's guests, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._failover.run())
            if self._node.kind == "node":
                tasks.create_task(await_inheritance(self._node))

    def status(self) -> NodeStatus:
        view, actions = self._reconciler.look(), self._reconciler.actions
        decision, facts = actions.decision, self._cluster_facts()
        states, of_machines = {name: self._state(name) for name in self._networks}, self._of_machines()
        details = list(self._ask_jobs(lambda job: job.machine_details()))
        table = MachineTable(self._node, facts.situation, find_paths(self._node, states.values()), details)
        return NodeStatus(
            me=table.row(view.me),
            network_id=self._reconciler.spec.rules.network_id,
            phase=actions.phase,
            cluster_id=decision.cluster_id if decision else None,
            guarantee=guarantee(view, self._reconciler.spec.rules, is_decided=decision is not None),
            machines=table.rows(),
            entries=len(self._driver.ledger),
            drops=dict(sorted(self._driver.gossip.drops.items())),
            plugins=tuple(self._plugin_rows()),
            warnings=tuple(map(self.insert_names, self._warnings(facts.situation, of_machines))),
            milestones=dict(self._reconciler.milestones),
            generation=view.generation,
            digest=self._driver.ledger.digest.hex(),
            networks={name: figures(state) for name, state in states.items()},
            verdict=self._pending_approval or self._named(judge(facts.situation, self._findings(facts, of_machines))),
            network_hash=self._driver.ledger.network.hex(),
            quorum=self._reconciler.spec.rules.quorum,
            needed=largest_needed_to_start(view, self._reconciler.spec.rules),
            expected=self._reconciler.spec.rules.expected or 0,
            nat=next((finding.message for finding in self._of_discoveries() if finding.check == _NAT), ""),
            facts={label: text for each in self._ask_jobs(lambda job: job.facts()) for label, text in each.items()},
        )

    @property
    def _networks(self) -> Mapping[str, Network]:
        made = [network for network, _ in self._node.parts.networks]
        return dict(zip(self._node.parts.chosen.get("network", ()), made, strict=True))

    def network(self, name: str) -> Mapping[str, Any]:
        self._network(name)
        return self._state(name)

    def _state(self, name: str) -> Mapping[str, Any]:
        try:
            return self._networks[name].state()
        except Exception as error:  # a bug in a plugin must not hide the rest of the status
            logger.exception("the network %s failed to report its state", name)
            return {"failed": 1, "error": f"the network {name} failed with {error!r}; see the agent's log"}

    async def order(self, network: str, order: Mapping[str, Any]) -> Mapping[str, Any]:
        trust, guest = self._node.trust, order.get("peer_add")
        if trust and isinstance(guest, Mapping) and not trust.approvals.guest(guest.get("name"), guest.get("key")):
            raise ControlError(f"adding a VPN guest {NEEDS_ORDER} kairos vpn peer add")
        try:
            if unattached := self._unattached_network(network):
                answer = await unattached.order_unattached(self._node.network_host(), order)
            else:
                answer = await self._network(network).order(order)
            await self._driver.saved()
        except NetworkError as error:
            raise ControlError(str(error)) from error
        except StoreError as error:
            raise StoreError(f"the VPN change is applied, but not saved on this machine yet: {error}") from error
        return answer

    def _unattached_network(self, name: str) -> Network | None:
        """Return the installed network plugin with this name if this is a bridge without a tunnel, or else None."""
        offer = self._node.plugins.offers(Kind.NETWORK).get(name) if self._is_bridge_without_tunnel else None
        if offer is not None and name not in self._unattached:
            self._unattached[name] = offer.create(self._node.config.settings)
        return self._unattached.get(name)

    @property
    def _is_bridge_without_tunnel(self) -> bool:
        return self._node.kind == "operator" and not self._networks

    def _network(self, name: str) -> Network:
        network = self._networks.get(name)
        if self._is_bridge_without_tunnel:
            raise ControlError("this bridge has no tunnel. Run the command on a node, or through a bridge with root")
        if network is None:
            used = ", ".join(self._networks) or "none"
            raise ControlError(f"this node has no network {name!r}; it has: {used}. See: kairos plugins list")
        return network

    async def open_stream(self, peer: PeerId, service: str) -> Stream:
        return await self._node.job_host.open_stream(peer, service)

    async def ping(self, peer: PeerId) -> Mapping[str, Any] | None:
        return await ping(self._node, peer)

    def job(self, name: str) -> Job | None:
        return self._node.parts.jobs.get(name)

    def insert_names(self, text: str) -> str:
        return self._driver.replica.names.insert(text)

    def _named(self, finding: Finding) -> Finding:
        return replace(finding, message=self.insert_names(finding.message), remedy=self.insert_names(finding.remedy))

    def job_host(self) -> JobHost:
        return self._node.job_host

    def dashboard_actions(self) -> Sequence[DashboardAction]:
        offers = self._node.plugins.offers(Kind.ACTIONS).values() if self._node.kind == "operator" else ()
        return [action for offer in offers for action in offer.create(self._node.config.settings)]

    def metrics(self) -> Sequence[Metric]:
        return [metric for each in self._ask_jobs(lambda job: job.metrics()) for metric in each]

    def _ask_jobs(self, ask: Callable[[Job], _T]) -> Iterator[_T]:
        for name, job in self._node.parts.jobs.items():
            try:
                yield ask(job)
            except Exception:  # a bug in a plugin must not hide the rest of the status
                logger.exception("the job %s failed to report its state", name)

    def history(self) -> Sequence[Event]:
        return tuple(self._reconciler.history.events)

    def _plugin_rows(self) -> list[dict[str, str]]:
        chosen = self._node.parts.chosen
        return [
            {
                "kind": record.kind,
                "name": record.name,
                "distribution": record.distribution,
                "version": record.version,
                "state": record.state,
                "reason": record.reason,
                "chosen": "yes" if record.name in chosen.get(record.kind, ()) else "",
            }
            for record in self._node.plugins.records
        ]

    def _warnings(self, situation: Situation, of_machines: Sequence[Finding]) -> list[str]:
        clock = self._driver.clock.warning
        found = map(as_warning, (*of_machines, *left_out(situation, self._of_jobs())))
        return [*self._node.parts.warnings, *([clock] if clock else []), *found, *self._errors()]

    def _of_machines(self) -> Sequence[Finding]:
        """Check for cloned machines, distant masters, network conflicts, a full ledger and a full VPN address pool."""
        view, node, quota = self._reconciler.look(), self._node, self._quota_warning()
        around = examine_host_networks(node.config, node.plugins) if node.kind == "node" else ()
        members, decision = self._driver.gossip.membership.members.values(), self._reconciler.actions.decision
        round_trips = {member.peer: member.round_trip for member in members if member.round_trip is not None}
        among = (*examine_copies(view), *examine_addresses(view), *examine_distance(view, decision, round_trips))
        situation = Situation(view, decision)
        reported = read_master_reports(self._driver, situation)
        if not (self._reconciler.spec.datastore or reported.has_external_datastore):
            among += tuple(examine_etcd_size(situation))
        among += tuple(examine_namesakes(replace(situation, deleted=reported.deleted)))
        rotation = node.doorkeeper.examine() if node.doorkeeper else ()
        return (*rotation, *among, *around, *([quota] if quota else ()), *node.leases.examine())

    def _of_jobs(self) -> Iterator[Finding]:
        return (each for name, job in self._node.parts.jobs.items() for each in _findings_of(name, job))

    def _of_discoveries(self) -> Iterator[Finding]:
        return (each for name, way in self._node.parts.discoveries.items() for each in _findings_of(name, way))

    def _quota_warning(self) -> Finding | None:
        nodes = self._reconciler.look().nodes
        return quota_warning(
            self._driver.ledger, self._driver.me, lambda peer: nodes[peer].name if peer in nodes else peer.short
        )

    def _errors(self) -> list[str]:
        driver, reconciler = self._driver, self._reconciler
        errors = (
            reconciler.attachments.error,
            reconciler.save_error,
            reconciler.refusal,
            driver.store_error,
            self._node.trust.save_error if self._node.trust else None,
            driver.store_damage,
            self._failover.error,
            *self._node.jobs.errors.values(),
        )
        return [sentence for sentence in (*errors, *self._node.discovery_errors.values()) if sentence]

    def doctor(self) -> tuple[Finding, ...]:
        if waiting := self._pending_approval:
            return (waiting, *self._of_discoveries())
        facts = self._cluster_facts()
        findings = self._findings(facts, self._of_machines())
        verdict = judge(facts.situation, findings)
        # A network that is not attached runs its slower preflight checks instead.
        rest = () if self._is_attached else (each for name in self._networks for each in self._findings_of(name))
        paths = find_paths(self._node, map(self._state, self._networks))
        named = ((facts.view.nodes[peer].name, path) for peer, path in paths.items())
        ways = (*self._of_discoveries(), *examine_paths(named))
        return tuple(map(self._named, (verdict, *findings, *rest, *ways)))

    def _findings(self, facts: ClusterFacts, of_machines: Sequence[Finding]) -> tuple[Finding, ...]:
        """Return the results of the network health checks. They are fast enough to run for every status request."""
        names = self._networks if self._is_attached else ()
        restarts = self._reconciler.engine and self._reconciler.engine.restarts
        found = (*examine(facts), *of_machines, *(restarts.examine() if restarts else ()), *self._of_jobs())
        of_others = examine_reach(facts.situation, read_reaches(self._driver, facts.view))
        return (*found, *(finding for name in names for finding in self._findings_of(name)), *of_others)

    @property
    def _is_attached(self) -> bool:
        return self._reconciler.attachments.used is not None

    def _cluster_facts(self) -> ClusterFacts:
        reconciler, members = self._reconciler, self._driver.gossip.membership.members
        view = reconciler.look()
        unheard = (peer for peer in view.nodes if peer not in members or members[peer].life is Life.UNKNOWN)
        return ClusterFacts(
            view=view,
            spec=reconciler.spec,
            actions=reconciler.actions,
            clock=self._driver.clock.warning,
            agreeing_clocks=self._driver.clock.count_agreeing(view.alive),
            plugins=tuple(self._plugin_rows()),
            warnings=self._errors(),
            advice=self._node.parts.warnings,
            arriving=frozenset(unheard) - {view.me},
            is_linked=is_linked(),
            deleted=read_master_reports(self._driver, Situation(view, reconciler.actions.decision)).deleted,
        )

    def _findings_of(self, name: str) -> Sequence[Finding]:
        return _findings_of(name, self._networks[name])

    def traffic(self) -> Traffic:
        return self._node.meter.whole()

    def traffic_by_peer(self) -> Mapping[PeerId, Traffic]:
        gossip = self._node.meter.by_peer(self._driver.gossip.membership.members.values())
        tunnels = self._tunnel_traffic().values()
        return {peer: total([own, *(each.get(str(peer)) for each in tunnels)]) for peer, own in gossip.items()}

    def traffic_by_lane(self) -> Mapping[str, Traffic]:
        networks = {name: total(tunnels.values()) for name, tunnels in self._tunnel_traffic().items()}
        return {**self._node.meter.by_lane(), **networks}

    def _tunnel_traffic(self) -> Mapping[str, Mapping[str, Traffic]]:
        return self._tunnels.read({name: self._state(name) for name in self._networks})

    def ledger(self, bucket: str | None = None) -> Mapping[str, Mapping[str, Any]]:
        tables: dict[str, dict[str, Any]] = {}
        for name, key, value in self.entries(bucket):
            tables.setdefault(name, {})[key] = value
        return tables

    def entries(self, bucket: str | None = None) -> Iterator[tuple[str, str, Any]]:
        found: dict[str, list[Entry]] = {}
        for entry in self._driver.entries(bucket):
            if bucket is not None or entry.bucket != CARRIED:  # republished entries also appear in their own buckets
                found.setdefault(entry.bucket, []).append(entry)
        for name, entries in found.items():
            for entry in entries:
                yield name, entry.key, as_json(entry.decoded())

    def value(self, bucket: str, key: str) -> Any:
        entry = self._driver.get(bucket, key)
        return as_json(entry.decoded()) if entry else None

    async def put(self, bucket: str, key: str, value: Any) -> None:
        if policy_of(bucket) is not Policy.LWW:
            raise ControlError(
                f"the bucket {bucket!r} is not writable: each of its entries belongs to the node that its key "
                "names. Store your own data in the bucket 'values'"
            )
        try:
            self._driver.publish(bucket, key, value)
            await self._driver.saved()
        except ValueError as error:
            raise ControlError(str(error)) from error
        except StoreError as error:
            raise StoreError(f"the ledger entry is written, but not saved on this machine yet: {error}") from error

    async def delete(self, bucket: str, key: str) -> None:
        await self.put(bucket, key, None)

    async def watch(self) -> AsyncIterator[tuple[str, str, Any]]:
        async for entry in self._driver.watch():
            yield entry.bucket, entry.key, as_json(entry.decoded())

    async def set_role(self, peer: PeerId, role: Role | None) -> None:
        view = self._reconciler.look()
        if view.mandate is not None and view.mandate.roles.get(peer) != role:
            raise ControlError(f"changing a role {NEEDS_ORDER} kairos role set {peer.short} {role or 'auto'}")
        if view.mandate is None and peer not in view.nodes:
            raise ControlError(f"no node of this network is called {peer}. See: kairos role list")
        self._check_may_set(peer, role)
        await self.put(ROLES, str(peer), {"role": role.value} if role else None)

    def _check_may_set(self, peer: PeerId, role: Role | None) -> None:
        """Refuse a role change that the other nodes would ignore. Raises ControlError."""
        view, decision = self._reconciler.look(), self._reconciler.actions.decision
        if role is None or decision is None:
            return
        if view.mandate is None and not may_set(view, roles.masters(view, decision), self._driver.me, peer, role):
            raise ControlError(
                "this machine is a worker, and a worker cannot promote or demote a master. Run the command on a "
                "master, or on a machine that runs: kairos bridge"
            )
        if role.is_master and decision.masters is None and peer != decision.init:
            raise ControlError(roles.SECOND_MASTER)

    def order_book(self) -> OrderBook | None:
        return self._node.trust.book if self._node.trust else None

    def drafts(self) -> OrderPreview:
        return self._node.trust.drafts(self._reconciler) if self._node.trust else super().drafts()

    def members(self) -> Mapping[str, Any]:
        return self._node.doorkeeper.describe() if self._node.doorkeeper else super().members()

    @property
    def _pending_approval(self) -> Finding | None:
        """Return the finding that explains why this machine still awaits approval. It replaces the health summary."""
        return self._node.doorkeeper.waiting if self._node.doorkeeper else None

    def give_orders(self, raws: Sequence[bytes]) -> None:
        if self._node.trust is None:
            raise ControlError(NO_KEY)
        self._node.trust.give(raws)

    async def new_generation(self, *, force: bool = False) -> int:
        return await request_generation(self._driver, self._reconciler, force=force)

    async def continue_cluster(self, change: Change, *, after: int, dry_run: bool = False) -> Mapping[str, Any]:
        return await OrderPreview(self._driver, self._reconciler).continue_cluster(change, after=after, dry_run=dry_run)

    async def adopt(self, cluster_id: str) -> None:
        await request_adoption(self._reconciler, cluster_id)

    async def leave(self, *, at_once: bool = False) -> None:
        await request_leave(self._reconciler, at_once=at_once)

    async def ask_to_leave(self, peer: PeerId) -> None:
        if peer == self._driver.me:
            await self.leave()
            return
        if self._node.trust is not None:
            raise ControlError(f"removing a machine {NEEDS_ORDER} kairos node remove {peer.short}")
        if refusal := self.removal(peer)["refusal"]:
            raise ControlError(refusal)
        await self.put(ROLES, str(peer), leave_requests.LEAVE_REQUEST)

    def removal(self, peer: PeerId) -> Mapping[str, Any]:
        view, decision = self._reconciler.look(), self._reconciler.actions.decision
        machine = view.nodes.get(peer) or self._absent_machines().get(peer)
        if machine is None:
            raise ControlError(f"no machine of this cluster has the peer id {peer}. See: kairos status")
        plan = describe_removal(view, decision, machine, has_etcd=self._has_etcd(Situation(view, decision)))
        guests, paths = sorted(guests_of(self._driver, peer)), set_aside_data_of(self._driver, peer)
        return {**plan, "guests": guests, "set_aside": paths}

    def _has_etcd(self, it: Situation) -> bool:
        return not (self._reconciler.spec.datastore or read_master_reports(self._driver, it).has_external_datastore)

    def replacement(self, name: str, successor: str = "") -> Mapping[str, Any]:
        from kairos_app.control import replacement  # noqa: PLC0415 - few agents need it

        it, leases = self._cluster_facts().situation, self._node.leases
        dead = replacement.find_dead(it, {**self._absent_machines(), **it.view.nodes}, name)
        replacement.check_is_not_only_master(it, dead)
        heir = replacement.find_successor(it, dead, successor)
        address = held_by(dead.peer, leases.node_addresses()) or leases.last_address(dead.peer)
        plan = replacement.describe_replacement(it, dead, heir, str(address or ""), has_etcd=self._has_etcd(it))
        lists = (read_topic(self._driver, SAVED_LABELS).get(master, {}).get("machines") for master in it.serving)
        if plan["state"] == "replaced" and any(isinstance(each, list) and plan["peer"] in each for each in lists):
            plan |= {"state": "replacing", "message": "a master is restoring the Node's labels and taints"}
        return {**plan, "guests": sorted(guests_of(self._driver, dead.peer))}

    async def replace_machine(self, name: str, successor: str) -> None:
        plan = self.replacement(name, successor)
        if self._node.trust is not None:
            raise ControlError(f"replacing a machine {NEEDS_ORDER} kairos node replace {plan['peer'][-8:]}")
        if plan["state"] == "present":
            await self.put(ROLES, plan["peer"], plan["request"])

    def absent_machines(self) -> Mapping[PeerId, str]:
        return {peer: machine.name for peer, machine in self._absent_machines().items()}

    def _absent_machines(self) -> dict[PeerId, NodeEntry]:
        """Describe the removed machines, and the masters and members whose ledger entries have expired."""
        view, decision = self._reconciler.look(), self._reconciler.actions.decision
        names = dict.fromkeys(roles.masters(view, decision) if decision else (), "")
        for row in self._node.doorkeeper.describe()["members"] if self._node.doorkeeper else ():
            if self._driver.get(PEERS, row["peer"]) is None:  # a present member may belong to another cluster
                names[PeerId.parse(row["peer"])] = row["name"]
        known = {peer: NodeEntry(peer, name, node=name and kubernetes_name(name)) for peer, name in names.items()}
        known |= leave_requests.requested(view, decision)
        return {peer: machine for peer, machine in known.items() if peer not in view.nodes}

    def kubeconfig(self) -> str:
        return self._kubeconfig(is_direct=False)

    def direct_kubeconfig(self) -> str:
        return self._kubeconfig(is_direct=True)

    def _kubeconfig(self, *, is_direct: bool) -> str:
        actions, view = self._reconciler.actions, self._reconciler.look()
        decision = actions.decision
        if decision is None:
            raise ControlError(f"there is no cluster yet: {actions.message or actions.phase}. See: kairos status")
        if not actions.local.durable.served and is_disputed(view, decision):
            raise ControlError(DISPUTED)
        masters = roles.masters(view, decision)
        order = sorted(masters, key=lambda peer: (peer not in view.alive, peer != decision.init, peer))
        text = self._reconciler.vault.open(decision.cluster_id, "kubeconfig", order)
        if text is None:
            raise ControlError(self._why_no_kubeconfig(view))
        servers = ranked_servers(view, decision)
        local = None if is_direct else self._failover.local_address(view, decision)
        endpoint, port = (servers[0].endpoint, servers[0].port) if servers else (None, API_PORT)
        try:
            url = f"https://{local}" if local else server_address(endpoint, None, None, port)
            name = self._reconciler.spec.rules.network_id
            return rewrite_kubeconfig(text, url, name, masters=[server.endpoint for server in servers])
        except KairosError as error:
            raise ControlError(str(error)) from error

    def _why_no_kubeconfig(self, view: View) -> str:
        role = self._reconciler.actions.role
        if role is Role.WORKER:
            return (
                "this node is a worker, and only masters and bridges can decrypt the kubeconfig. Run the command on a "
                "master, or on a machine that runs: kairos bridge"
            )
        if view.mandate is not None and self._node.kind == "operator" and view.me not in view.mandate.operators:
            return f"the kubeconfig of a bridge {NEEDS_ORDER} kairos get-kubeconfig"
        ready = [report for report in view.reports.values() if report.engine == "ready"]
        if not ready:
            return "no master is ready yet, so there is no kubeconfig. Watch: kairos status"
        return "no master has shared the kubeconfig with this node yet; try again in a few seconds"


def _findings_of(name: str, provider: Network | Discovery | Job) -> Sequence[Finding]:
    try:
        return provider.examine()
    except Exception as error:  # a bug in a plugin must not hide the other findings
        logger.exception("the health checks of the plugin %s failed", name)
        return [
            Finding(name, Severity.WRONG, f"the plugin's health check failed with {error!r}", "see the agent's log")
        ]


def figures(state: Mapping[str, Any]) -> dict[str, float]:
    """Return the numeric values from a network plugin's state, for the status and for metrics."""
    numbers = {name: value for name, value in state.items() if isinstance(value, int | float)}
    return {name: value for name, value in numbers.items() if not isinstance(value, bool)}


def as_json(value: Any) -> Any:
    """Convert a ledger value to JSON types: bytes become base64 text."""
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, dict):
        return {str(key): as_json(item) for key, item in value.items()}
    return [as_json(item) for item in value] if isinstance(value, list) else value
