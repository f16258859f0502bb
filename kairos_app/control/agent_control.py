"""Implements `Control` for the running node: the ledger as JSON, and admin requests."""

from __future__ import annotations

import asyncio
import base64
import time
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from kairos_app.control import token_orders
from kairos_app.control.finding_publisher import publish_findings
from kairos_app.control.generations import request_adoption, request_generation
from kairos_app.control.guests import await_inheritance, guests_of
from kairos_app.control.interface import Control, MachineStatus, NodeStatus
from kairos_app.control.kubeconfig import admin_kubeconfig, ask_for_kubeconfig
from kairos_app.control.machine_contact import catch_up
from kairos_app.control.master_roll_call import find_silent_masters
from kairos_app.control.node_report import NodeReport
from kairos_app.control.operator_keys import describe_disagreement
from kairos_app.control.order_service import SERVICE, OrderService
from kairos_app.control.other_clusters import examine_other_clusters, machines_of_other_clusters
from kairos_app.control.ping import ping
from kairos_app.control.refusals import NEEDS_ORDER, NO_CONTACT, RoleRefusal
from kairos_app.control.sleep_check import SleepCheck
from kairos_app.control.tunnel_meter import TunnelMeter
from kairos_app.health.summary import as_warning
from kairos_app.load_balancer.failover import PortReadiness, failover_of
from kairos_core.agent.agent import Node
from kairos_core.agent.traffic import Traffic, total
from kairos_core.cluster import datastore
from kairos_core.cluster.addresses.leases import held_by
from kairos_core.cluster.generations.continuation import Change
from kairos_core.cluster.joining.node_name import kubernetes_name
from kairos_core.cluster.machine_lookup import MachineNames
from kairos_core.cluster.masters import roles
from kairos_core.cluster.masters.master_departure import without_silent
from kairos_core.cluster.masters.role_authorization import may_set
from kairos_core.cluster.removal import leave_requests
from kairos_core.cluster.view import NodeEntry
from kairos_core.errors import ControlError, KairosError, NetworkError, ProtocolError, StoreError
from kairos_core.health.events import Event
from kairos_core.health.situation import Situation
from kairos_core.interfaces import Network, Stream
from kairos_core.interfaces.job import Job, JobHost, Metric
from kairos_core.ledger.buckets import CARRIED, PEERS, ROLES, SAVED_LABELS, Policy, policy_of
from kairos_core.ledger.entry import Entry
from kairos_core.model import Finding, PeerId, Role
from kairos_core.registry.providers import Kind
from kairos_core.runtime.belongings import set_aside_data_of
from kairos_core.runtime.leave_requests import request_leave
from kairos_core.runtime.order_preview import OrderPreview
from kairos_core.runtime.plugin_hosts import read_topic
from kairos_core.trust.signed_orders import ROLE, decode_order

if TYPE_CHECKING:
    from kairos_core.interfaces.action import DashboardAction
    from kairos_core.runtime.signed_orders_driver import SignedOrdersDriver
    from kairos_core.trust.signed_orders import Order, OrderBook


class AgentControl(Control):
    """Carries out the HTTP API's requests on one running node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._driver = node.driver
        self._reconciler = node.reconciler
        self.failover = failover_of(node)
        self._report = NodeReport(node, self.failover)
        self._tunnels = TunnelMeter(time.monotonic)
        self._sleep_check = SleepCheck(node)
        self._unattached: dict[str, Network] = {}
        if node.kind == "node":
            node.services.add(SERVICE, OrderService(self.submit_orders))
            node.services.add(token_orders.SERVICE, token_orders.InheritedOrders(node.trust.book))

    async def run(self) -> None:
        """Balance the connections to the Kubernetes API, until cancelled.

        A node also takes over a replaced machine's guests, and publishes its findings.
        """
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.failover.run())
            if self._node.kind == "node":
                await self._node.clone_detection.is_certain.wait()
                tasks.create_task(await_inheritance(self._node))
                tasks.create_task(publish_findings(self._report, self._node.job_host))

    def status(self) -> NodeStatus:
        return self._report.status()

    def machines(self) -> Sequence[MachineStatus]:
        return self._report.machines()

    def doctor(self) -> tuple[Finding, ...]:
        return self._report.doctor()

    def metrics(self) -> Sequence[Metric]:
        return self._report.metrics()

    def network(self, name: str) -> Mapping[str, Any]:
        self._network(name)
        return self._report.state(name)

    async def order(self, network: str, order: Mapping[str, Any]) -> Mapping[str, Any]:
        approvals = self._node.trust.approvals
        guest = order.get("peer_add")
        if approvals and isinstance(guest, Mapping) and not approvals.guest(guest.get("name"), guest.get("key")):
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
        return self._node.kind == "operator" and not self._report.networks

    def _network(self, name: str) -> Network:
        network = self._report.networks.get(name)
        if self._is_bridge_without_tunnel:
            raise ControlError("this bridge has no tunnel. Run the command on a node, or through a bridge with root")
        if network is None:
            used = ", ".join(self._report.networks) or "none"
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

    def job_host(self) -> JobHost:
        return self._node.job_host

    def dashboard_actions(self) -> Sequence[DashboardAction]:
        offers = self._node.plugins.offers(Kind.ACTIONS).values() if self._node.kind == "operator" else ()
        actions: list[DashboardAction] = []
        for offer in offers:
            try:
                actions += offer.create(self._node.config.settings)
            except KairosError as error:
                self._node.parts.failures[offer.kind, offer.name] = str(error)
        return actions

    def history(self) -> Sequence[Event]:
        return tuple(self._reconciler.history.events)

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
        return self._tunnels.read({name: self._report.state(name) for name in self._report.networks})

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
        if bucket == ROLES and not self._has_operator_key:  # with an operator key, only signed orders count
            self._check_role_request(key, value, await find_silent_masters(self._node, [key]))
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
        if view.mandate is None:
            await self._require_contact()
        await self.put(ROLES, str(peer), {"role": role.value} if role else None)

    async def _require_contact(self) -> None:
        """Raise ControlError on a bridge that reaches no machine. Its request would take effect at any later time."""
        if not await self.catch_up():
            raise ControlError(NO_CONTACT)

    def _check_may_set(self, peer: PeerId, role: Role | None) -> None:
        """Refuse a role change that the other nodes would ignore. Raises ControlError."""
        view = self._reconciler.look()
        decision = self._reconciler.actions.decision
        if role is None or decision is None:
            return
        if view.mandate is None and not may_set(view, roles.masters(view, decision), self._driver.me, peer, role):
            raise ControlError(
                "this machine is a worker, and a worker cannot promote or demote a master. Run the command on a "
                "master, or on a machine that runs: kairos bridge"
            )
        if role.is_master and decision.masters is None and peer != decision.init:
            raise ControlError(roles.SECOND_MASTER)

    def _check_role_request(self, subject: str, request: object, silent: frozenset[PeerId]) -> None:
        """Refuse a ledger entry or a signed order that gives up a needed master. Raises ControlError."""
        from kairos_app.control.removal import role_refusal  # noqa: PLC0415 - few agents need it

        name = request.get("role") if isinstance(request, Mapping) else None
        try:
            peer = PeerId.parse(subject)
            role = Role(name) if name else None
        except ValueError:  # all nodes ignore such a request
            return
        it = Situation(without_silent(self._reconciler.look(), silent), self._reconciler.actions.decision)
        if it.view.overrides.get(peer) is role:  # a new operator key signs all orders again
            return
        if refusal := role_refusal(it, peer, role, has_etcd=self._has_etcd(it)):
            raise RoleRefusal(refusal)

    def order_book(self) -> OrderBook | None:
        return self._node.trust.book

    def machines_without_token_orders(self) -> Mapping[PeerId, str]:
        return token_orders.outdated_machines(self._node)

    @property
    def _has_operator_key(self) -> bool:
        return self._node.trust.book.has_operator_key

    def key_disagreement(self) -> Mapping[str, Any] | None:
        return describe_disagreement(self._node)

    def drafts(self) -> OrderPreview:
        return self._node.trust.drafts(self._reconciler) if self._has_operator_key else super().drafts()

    def members(self) -> Mapping[str, Any]:
        return self._node.enrollment.describe() if self._node.enrollment else super().members()

    async def catch_up(self) -> bool:
        return self._node.kind == "node" or await catch_up(self._node)

    async def refresh_after_sleep(self) -> None:
        if self._node.kind != "node":
            await self._sleep_check.run()

    async def submit_orders(self, raws: Sequence[bytes]) -> None:
        if self._node.kind == "node" or not raws:
            silent = await find_silent_masters(self._node, [order.subject for order in self._role_orders(raws)])
            await self._trust_for(raws, silent).submit(raws)
            return
        from kairos_app.control.order_delivery import OrderDelivery  # noqa: PLC0415 - only bridges need it

        await OrderDelivery(self._node, self._trust_for(raws), raws).run()

    def give_orders(self, raws: Sequence[bytes]) -> None:
        self._trust_for(raws).give(raws)

    def _trust_for(self, raws: Sequence[bytes], silent: frozenset[PeerId] = frozenset()) -> SignedOrdersDriver:
        """Return the driver that takes these orders. Raises ControlError if one asks for an impossible role."""
        for order in self._role_orders(raws):
            self._check_role_request(order.subject, order.body, silent)
        return self._node.trust

    def _role_orders(self, raws: Sequence[bytes]) -> list[Order]:
        orders = []
        for raw in raws:
            with suppress(ProtocolError):  # the driver reports an invalid order
                if decode_order(raw).kind == ROLE and (order := self._node.trust.book.check(raw)):
                    orders.append(order)
        return orders

    async def new_generation(self, *, force: bool = False) -> int:
        return await request_generation(self._driver, self._reconciler, force=force)

    async def continue_cluster(self, change: Change, *, after: int, dry_run: bool = False) -> Mapping[str, Any]:
        return await OrderPreview(self._driver, self._reconciler).continue_cluster(change, after=after, dry_run=dry_run)

    async def adopt(self, cluster_id: str) -> None:
        await request_adoption(self._reconciler, cluster_id)

    async def leave(self, *, at_once: bool = False) -> None:
        silent = await find_silent_masters(self._node, [] if at_once else [str(self._driver.me)])
        await request_leave(self._reconciler, at_once=at_once, silent=silent)

    async def ask_to_leave(self, peer: PeerId) -> None:
        if peer == self._driver.me:
            await self.leave()
            return
        if self._has_operator_key:
            raise ControlError(f"removing a machine {NEEDS_ORDER} kairos node remove {peer.short}")
        await self._require_contact()
        if refusal := self.removal(peer)["refusal"]:
            raise ControlError(refusal)
        await self.put(ROLES, str(peer), leave_requests.LEAVE_REQUEST)

    async def checked_removal(self, peer: PeerId) -> Mapping[str, Any]:
        plan = self.removal(peer)
        is_progress = plan["state"] != "present" and not plan["is_me"]  # a command polls it
        if is_progress or not plan["is_master"]:
            return plan
        return self.removal(peer, await find_silent_masters(self._node, [str(peer)]))

    def removal(self, peer: PeerId, silent: frozenset[PeerId] = frozenset()) -> Mapping[str, Any]:
        from kairos_app.control.removal import describe_removal  # noqa: PLC0415 - few agents need it

        view = self._reconciler.look()
        decision = self._reconciler.actions.decision
        machine = view.nodes.get(peer) or self._absent_machines().get(peer)
        if machine is None:
            raise ControlError(f"no machine of this cluster has the peer id {peer}. See: kairos status")
        has_etcd = self._has_etcd(Situation(view, decision))
        plan = describe_removal(view, decision, machine, has_etcd=has_etcd, silent=silent)
        guests = sorted(guests_of(self._driver, peer))
        paths = set_aside_data_of(self._driver, peer)
        return {**plan, "guests": guests, "set_aside": paths}

    def _has_etcd(self, it: Situation) -> bool:
        return not datastore.is_external(it.view, it.decision, self._reconciler.spec)

    def replacement(self, name: str, successor: str = "") -> Mapping[str, Any]:
        from kairos_app.control import replacement  # noqa: PLC0415 - few agents need it

        it = self._report.cluster_facts().situation
        leases = self._node.leases
        known = {**self._absent_machines(), **it.view.nodes}
        dead = replacement.find_dead(it, known, name)
        replacement.check_is_not_only_master(it, dead)
        heir = replacement.find_successor(it, dead, successor, known)
        address = held_by(dead.peer, leases.node_addresses()) or leases.last_address(dead.peer)
        plan = replacement.describe_replacement(it, dead, heir, str(address or ""), has_etcd=self._has_etcd(it))
        lists = (read_topic(self._driver, SAVED_LABELS).get(master, {}).get("machines") for master in it.serving)
        has_saved_labels = any(isinstance(each, list) and plan["peer"] in each for each in lists)
        keeps_other_node = plan["is_in_place"] and heir.node.lower() != dead.node.lower()  # labels stay with their name
        if plan["state"] == "replaced" and has_saved_labels and not keeps_other_node:
            plan |= {"state": "replacing", "message": "a master is restoring the Node's labels and taints"}
        return {**plan, "guests": sorted(guests_of(self._driver, dead.peer))}

    async def replace_machine(self, name: str, successor: str) -> None:
        plan = self.replacement(name, successor)
        if self._has_operator_key:
            raise ControlError(f"replacing a machine {NEEDS_ORDER} kairos node replace {plan['peer'][-8:]}")
        if plan["state"] == "present":
            await self.put(ROLES, plan["peer"], plan["request"])

    def machines_of_other_clusters(self) -> Mapping[PeerId, MachineNames]:
        return machines_of_other_clusters(self._node)

    def warning_for_clients(self) -> str:
        elsewhere = examine_other_clusters(self._node)
        return as_warning(elsewhere) if elsewhere else ""

    def absent_machines(self) -> Mapping[PeerId, str]:
        return {peer: machine.name for peer, machine in self._absent_machines().items()}

    def _absent_machines(self) -> dict[PeerId, NodeEntry]:
        """Describe the removed machines, and the masters and members whose ledger entries have expired."""
        view = self._reconciler.look()
        decision = self._reconciler.actions.decision
        names = dict.fromkeys(roles.masters(view, decision) if decision else (), "")
        for row in self._node.enrollment.describe()["members"] if self._node.enrollment else ():
            if self._driver.get(PEERS, row["peer"]) is None:  # a present member may belong to another cluster
                names[PeerId.parse(row["peer"])] = row["name"]
        known = {peer: NodeEntry(peer, name, node=name and kubernetes_name(name)) for peer, name in names.items()}
        away = {**view.lost_masters, **view.away}
        known |= {peer: replace(each, name=names.get(peer) or each.name) for peer, each in away.items()}
        known |= leave_requests.requested(view, decision)
        others = self.machines_of_other_clusters()
        return {peer: machine for peer, machine in known.items() if peer not in view.nodes and peer not in others}

    def kubeconfig(self) -> str:
        return admin_kubeconfig(self._node, self.failover)

    def ask_for_kubeconfig(self) -> None:
        ask_for_kubeconfig(self._node)

    def direct_kubeconfig(self) -> str:
        return admin_kubeconfig(self._node, None)

    def port_readiness(self) -> PortReadiness:
        return self.failover.readiness()


def as_json(value: Any) -> Any:
    """Convert a ledger value to JSON types: bytes become base64 text."""
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, dict):
        return {str(key): as_json(item) for key, item in value.items()}
    return [as_json(item) for item in value] if isinstance(value, list) else value
