"""A simulated Kubernetes: ready a while after its start, expels nodes, and ends on order."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from kairos_core.cluster.actions import Actions
from kairos_core.cluster.node_removal import NodeRemoval
from kairos_core.cluster.view import RemovalStatus
from kairos_core.model import EngineState, EngineStatus
from kairos_core.settings import SecretStr

if TYPE_CHECKING:
    from kairos_testing.simulator.node import SimulatedNode

START, END, EXPULSION = 1.0, 0.5, 0.8
"""Virtual seconds until Kubernetes is ready, until it is removed, and until a node is expelled."""

RETURNS = 0.3
"""The share of expelled nodes that join again by themselves, while their Kubernetes runs."""

KUBECONFIG = SecretStr("an administrator")
READY_WORKER = EngineStatus(EngineState.READY)

REJOINS = 5.0
"""Virtual seconds from the start of a machine until its server, removed from etcd before, has joined it anew."""

JOIN_RETRY = 1.0
"""Virtual seconds until a master tries again that etcd did not add, or that has lost its majority."""


class SimulatedKubernetes:
    """The Kubernetes of one node, for one life of the node's process."""

    def __init__(self, node: SimulatedNode) -> None:
        self.is_dismissed = self.is_stopped = False
        self._node = node
        self._runs: tuple[str | None, bool] | None = None
        self._served = EngineStatus(EngineState.READY)  # as a master
        self._ready_at: float | None = None
        self._is_ending = False
        self._expelling: set[NodeRemoval] = set()

    def status(self, before: EngineStatus) -> EngineStatus:
        """Return the status of Kubernetes; `before` while it is not ready."""
        if self._ready_at is None or self._node.world.now < self._ready_at or self._runs is None:
            return before
        cluster_id, serves = self._runs
        if not serves or cluster_id is None:
            return READY_WORKER
        etcd = self._node.world.etcd
        if etcd.join(self._node, cluster_id) and etcd.has_quorum(self._node, cluster_id):
            return self._served
        self._node.later(JOIN_RETRY, self._node.look_soon)
        return EngineStatus(EngineState.STARTING)

    def carry_out(self, actions: Actions) -> None:
        """Carry out the controller's actions for Kubernetes."""
        durable = actions.local.durable
        if actions.plan is not None and self._runs != (durable.runs, durable.serves):
            self._start(actions)
        if actions.stop and not self.is_stopped:
            self._runs, self._ready_at, self.is_stopped = None, None, True
            self._node.look_soon()
        if actions.dismiss and not self._is_ending:
            self._is_ending = True
            self._node.later(END, self._end)
        for who in actions.expel:
            if who not in self._expelling:
                self._expelling.add(who)
                self._node.later(EXPULSION, partial(self._expel, who))

    def _start(self, actions: Actions) -> None:
        node, durable = self._node, actions.local.durable
        self._runs, self._is_ending = (durable.runs, durable.serves), False
        self.is_dismissed = self.is_stopped = False
        node.disk.has_kubernetes = True
        plan = actions.plan
        assert plan is not None
        token = plan.join.token if plan.join else plan.cluster_token
        self._served = replace(self._served, join_token=token, worker_token=plan.worker_token, kubeconfig=KUBECONFIG)
        self._ready_at = node.world.now + START
        node.later(START, node.look_soon)
        node.world.watch.started(node, actions)

    def _end(self) -> None:
        self._node.world.watch.ended(self._node)
        self._runs, self._ready_at, self.is_dismissed = None, None, True
        self._node.disk.has_kubernetes = False
        self._node.look_soon()

    def _expel(self, who: NodeRemoval) -> None:
        node = self._node
        self._expelling.discard(who)
        if not node.world.etcd.has_quorum(node, who.cluster_id):
            node.later(JOIN_RETRY, node.look_soon)
            return
        if who.is_revoked:  # the controller goes on asking for it
            self._expelling.add(who)
        node.world.watch.expelled(node, who)
        node.world.etcd.remove(who.peer, who.cluster_id)
        node.steering.bid_farewell(who, RemovalStatus(is_done=True, stopped=who.stopped))
        node.flush()

    def was_expelled(self) -> None:
        """Join anew now and then, as if an init system restarted Kubernetes before the node heard of its expulsion."""
        random = self._node.world.random
        if self._runs is not None and random.random() < RETURNS:
            self._node.later(random.uniform(0.0, 2 * END), self._return)

    def started_with_machine(self) -> None:
        """Start with the machine, as an init system does, whatever the cluster has decided meanwhile."""
        served = self._node.durable.served if self._node.disk.has_kubernetes else None
        if served and self._node.peer not in self._node.world.etcd.voters(served):
            self._node.later(self._node.world.random.uniform(0.0, REJOINS), partial(self._rejoin, served))

    def _rejoin(self, cluster_id: str) -> None:
        if self._node.disk.has_kubernetes and not self.is_stopped and self._node.durable.served == cluster_id:
            self._node.world.etcd.join(self._node, cluster_id)

    def _return(self) -> None:
        if self._runs is not None:
            self._node.world.watch.joined(self._node)
            if self._runs[1] and self._runs[0] is not None:
                self._node.world.etcd.join(self._node, self._runs[0])
