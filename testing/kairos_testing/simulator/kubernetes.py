"""The simulated Kubernetes of one machine. It follows the controller's actions, as the engine's driver does."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, Protocol

from kairos_core.cluster.actions import Actions
from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.local_state import Restore
from kairos_core.cluster.removal.node_removal import NodeRemoval
from kairos_core.cluster.view import RemovalStatus
from kairos_core.model import EngineState, EngineStatus, NodePlan
from kairos_core.node.ready import Ready
from kairos_core.node.reconciler import Reconciler
from kairos_core.settings import SecretStr
from kairos_testing.simulator.disk import SimulatedDisk
from kairos_testing.simulator.etcd import Host

START = 1.0
"""Virtual seconds to start Kubernetes."""

END = 0.5
"""Virtual seconds to uninstall Kubernetes."""

EXPULSION = 0.8
"""Virtual seconds to remove a node from the cluster."""

RETURNS = 0.3
"""The fraction of removed nodes that rejoin on their own while their Kubernetes still runs."""

KUBECONFIG = SecretStr("an administrator")
READY_WORKER = EngineStatus(EngineState.READY)

REJOINS = 5.0
"""The maximum virtual seconds from boot until a server that was removed from etcd rejoins it."""

JOIN_RETRY = 1.0
"""Virtual seconds between retries of a master that etcd did not add, or that has lost its quorum."""


RESTORE = 0.7
"""Virtual seconds to restore a snapshot. The data is replaced halfway."""


class Machine(Host, Protocol):
    """The part of `SimulatedNode` that its Kubernetes uses."""

    disk: SimulatedDisk
    reconciler: Reconciler

    @property
    def world(self) -> Any: ...  # a `node.Environment`, which refers back to the node
    @property
    def durable(self) -> DurableState: ...
    def later(self, delay: float, act: Callable[[], None]) -> None: ...
    def look_soon(self) -> None: ...
    def flush(self) -> Ready: ...


def datastore_of(decision: Decision) -> str:
    """Return the name of the simulated datastore that the masters of this cluster generation must serve."""
    return f"{decision.cluster_id}/{decision.origin}" if decision.origin else decision.cluster_id


class SimulatedKubernetes:
    """A node's simulated Kubernetes, which starts, removes nodes and is uninstalled after fixed delays."""

    def __init__(self, node: Machine) -> None:
        self.is_dismissed = self.is_stopped = False
        self.restored: Restore | None = None
        self._restoring: str | None = None
        self._node = node
        self._runs: tuple[str | None, bool] | None = None
        self._served = EngineStatus(EngineState.READY)  # as a master
        self._ready_at: float | None = None
        self._is_ending = False
        self._expelling: set[NodeRemoval] = set()

    @property
    def serves(self) -> str | None:
        """The name of the datastore that this machine's API server uses; None if the machine has no API server."""
        return None if self._node.disk.is_api_stopped else self._node.disk.datastore

    def status(self, before: EngineStatus) -> EngineStatus:
        """Return the status of the simulated Kubernetes, or the previous status (`before`) until it has started."""
        if self.is_stopped:
            return EngineStatus(EngineState.STOPPED)
        if self._ready_at is None or self._node.world.now < self._ready_at or self._runs is None:
            return before
        if (datastore := self.serves) is None:
            return READY_WORKER
        etcd = self._node.world.etcd
        if etcd.join(self._node, datastore) and etcd.has_quorum(self._node, datastore):
            return self._served
        self._node.later(JOIN_RETRY, self._node.look_soon)
        return EngineStatus(EngineState.STARTING)

    def carry_out(self, actions: Actions) -> None:
        durable = actions.local.durable
        if actions.plan is not None and self._runs != (durable.runs, durable.serves):
            self._start(actions)
        if actions.stop and not self.is_stopped:
            self._runs = None
            self._ready_at = None
            self.is_stopped = True
            self._node.disk.is_api_stopped = True
            self.restored = None
            self._restoring = None
            self._node.look_soon()
        if actions.restore is not None and actions.restore.origin != self._restoring:
            self._runs = None
            self._ready_at = None
            self._restoring = actions.restore.origin
            self._node.later(RESTORE / 2, partial(self._replace_data, actions.restore, durable.runs))
        if actions.dismiss and not self._is_ending:
            self._is_ending = True
            self._node.later(END, self._end)
        for who in actions.expel:
            if who not in self._expelling:
                self._expelling.add(who)
                self._node.later(EXPULSION, partial(self._expel, who))

    def _replace_data(self, request: Restore, cluster_id: str | None) -> None:
        disk = self._node.disk
        if self._restoring == request.origin:
            disk.datastore = f"{cluster_id}/{request.origin}"
            disk.is_api_stopped = True
            self._node.later(RESTORE / 2, partial(self._finish_restore, request))

    def _finish_restore(self, request: Restore) -> None:
        if self._restoring == request.origin:
            self.restored = replace(request, plan=replace(request.plan, cluster_token=SecretStr("restored")))
            self._node.look_soon()

    def _open_datastore(self, decision: Decision, plan: NodePlan) -> None:
        """Set up the node's simulated datastore.

        A worker gives up its data. A master without data copies the cluster's data, or creates new data.
        """
        disk = self._node.disk
        disk.is_api_stopped = False
        if not plan.role.is_master or plan.new_cluster not in ("", disk.datastore):
            disk.datastore = None
        if plan.role.is_master and (disk.datastore or "").partition("/")[0] != decision.cluster_id:
            is_empty = plan.join is None and decision.continues is not None
            disk.datastore = f"{decision.cluster_id}/empty" if is_empty else datastore_of(decision)

    def _start(self, actions: Actions) -> None:
        node = self._node
        durable = actions.local.durable
        self._runs = (durable.runs, durable.serves)
        self._is_ending = False
        self.is_dismissed = self.is_stopped = False
        node.disk.has_kubernetes = True
        plan = actions.plan
        assert plan is not None
        self.restored = self._restoring = None
        if actions.decision is not None:
            self._open_datastore(actions.decision, plan)
        token = plan.join.token if plan.join else plan.cluster_token
        self._served = replace(self._served, join_token=token, worker_token=plan.worker_token, kubeconfig=KUBECONFIG)
        self._ready_at = node.world.now + START
        node.later(START, node.look_soon)
        node.world.watch.started(node, actions)

    def _end(self) -> None:
        self._node.world.watch.ended(self._node)
        self._runs = None
        self._ready_at = None
        self.is_dismissed = True
        self._node.disk.has_kubernetes = False
        self._node.disk.datastore = None
        self._node.look_soon()

    def _expel(self, who: NodeRemoval) -> None:
        node = self._node
        self._expelling.discard(who)
        datastore = self.serves
        if datastore is None or not node.world.etcd.has_quorum(node, datastore):
            node.later(JOIN_RETRY, node.look_soon)
            return
        if who.is_revoked:  # the controller keeps requesting this removal
            self._expelling.add(who)
        machine = next(each for each in node.world.nodes if each.peer == who.peer)
        if not machine.durable.replaces or machine.durable.node_name == who.node_name:  # Kubernetes knows only names
            node.world.watch.expelled(node, who)
            node.world.etcd.remove(who.peer, datastore)
        node.reconciler.bid_farewell(who, RemovalStatus(is_done=True, stopped=who.stopped))
        node.flush()

    def was_expelled(self) -> None:
        """Handle the removal of this node from the cluster: at random, let the node rejoin.

        This simulates a Kubernetes that restarts before the node learns of its removal.
        """
        random = self._node.world.random
        if self._runs is not None and random.random() < RETURNS:
            self._node.later(random.uniform(0.0, 2 * END), self._return)

    def started_with_machine(self) -> None:
        """Start Kubernetes at boot, as an init system does, even if the cluster has removed this node meanwhile."""
        served = self.serves if self._node.durable.served else None
        if served and self._node.peer not in self._node.world.etcd.voters(served):
            self._node.later(self._node.world.random.uniform(0.0, REJOINS), partial(self._rejoin, served))

    def _rejoin(self, datastore: str) -> None:
        if self.serves == datastore and self._node.durable.served:
            self._node.world.etcd.join(self._node, datastore)

    def _return(self) -> None:
        if self._runs is not None:
            self._node.world.watch.joined(self._node)
            if self.serves is not None:
                self._node.world.etcd.join(self._node, self.serves)
