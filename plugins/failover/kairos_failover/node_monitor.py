"""Follows the nodes on a master, starts the evacuation of a lost one, and removes stale taints.

Every master does all of this by itself, so none has to take over from another. Their writes are conditional, and
repeating one changes nothing. While all nodes are alive, a master only watches.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from kairos_core import EngineError, Finding, JobHost, Severity
from kairos_core.model import Command, Remedy
from kairos_failover.connection import OWNER, connect
from kairos_failover.losses import NOT_READY, NodeView, Silence, observe, suspects
from kairos_failover.taints import LOST, change_taint, read_renewals, readiness_of, taint_of
from kairos_sdk.engine.node_conditions import lacks_only_pod_network
from kairos_sdk.kubernetes.cache import Query, cache_of
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.machines import follow_nodes

if TYPE_CHECKING:
    from kairos_failover.evacuation import Evacuation

POLL = 1.0
"""Seconds between two readings of the Leases that are in doubt."""

logger = logging.getLogger(__name__)


class _NodeState(NamedTuple):
    is_ready: bool
    reports_failure: bool
    taint: str | None


def _state_of(node: Object) -> _NodeState:
    # A node without a pod network is not lost, and the taint could keep away the pod that installs one.
    readiness = "True" if lacks_only_pod_network(node) else readiness_of(node)
    return _NodeState(readiness == "True", readiness == "False", taint_of(node))


_STATES = Query("Node", _state_of)


class NodeMonitor:
    """Declares a node lost when it has been silent or not Ready for `after` seconds."""

    def __init__(self, host: JobHost, after: float, *, is_on: bool) -> None:
        self._host = host
        self._is_on = is_on
        self._after = after
        self._changed = asyncio.Event()
        self._kubeconfig = host.kubeconfig  # the latest one
        self._nodes: Sequence[NodeView] = ()
        self._faults: dict[str, float] = {}  # since when each Node has been unhealthy
        self._silences: dict[str, Silence] = {}
        self._evacuations: dict[str, tuple[Evacuation, asyncio.Task[None]]] = {}
        self._lifted: dict[str, str] = {}  # the taints that were removed only because failover is off

    async def run(self) -> None:
        """Work until cancelled."""
        self._evacuations.clear()  # their tasks have ended with an earlier run
        self._silences.clear()
        cache = cache_of(self._host)
        async with (
            follow_nodes(cache, self._changed.set) as records,
            cache.follow(_STATES, lambda _: self._changed.set()) as states,
            asyncio.TaskGroup() as tasks,
        ):
            tasks.create_task(self._follow_members())
            while True:
                self._changed.clear()
                # The tables keep their content while the API server is down, which is when a master may be lost.
                machines = records.machines(self._host.cluster_members())
                self._nodes = [
                    NodeView(
                        name=name,
                        is_ready=state.is_ready,
                        machine=machines.machine_of(name),
                        reports_failure=state.reports_failure,
                        is_tainted=state.taint is not None,
                    )
                    for name, state in states.objects.items()
                ]
                is_in_doubt = await self._look(dict(states.objects), tasks)
                with suppress(TimeoutError):
                    async with asyncio.timeout(POLL if is_in_doubt else None):
                        await self._changed.wait()

    def examine(self) -> list[Finding]:
        """Report each lost node whose pods this master cannot delete."""
        findings = []
        for name, (evacuation, _) in sorted(self._evacuations.items()):
            if evacuation.error:
                message = f"cannot replace the pods of the lost node {name}: {evacuation.error}"
                command = Command(f"kubectl get pods --all-namespaces --field-selector spec.nodeName={name}")
                remedy = Remedy("fix that cause; the master keeps trying. See: ", command)
                findings.append(
                    Finding("failover", Severity.NOTE, message, remedy, code="pods-not-replaced", subject=name)
                )
        return findings

    async def _follow_members(self) -> None:
        before = None
        async for _ in self._host.changes():
            state = (self._host.cluster_members(), self._host.kubeconfig)
            if state != before:
                before = state
                self._kubeconfig = self._host.kubeconfig or self._kubeconfig
                self._changed.set()

    async def _look(self, states: Mapping[str, _NodeState], tasks: asyncio.TaskGroup) -> bool:
        """Read the Leases that matter, and act on them. Return True if they must be read again without any news."""
        now = time.monotonic()
        self._faults = {each.name: self._faults.get(each.name, now) for each in self._nodes if not each.is_healthy}
        suspected = suspects(self._nodes, self._faults) if self._is_on else set()
        for name in self._evacuations.keys() - suspected:
            self._stop_evacuation(name)
        # If another node is suspected for a moment and the majority is missing, the count only pauses.
        self._silences = {name: each for name, each in self._silences.items() if name in self._faults}
        taints = {name: state.taint for name, state in states.items() if state.taint is not None}
        if not suspected and not taints:
            return False
        try:
            renewals = await read_renewals(self._client(), suspected | taints.keys())
            now = time.monotonic()
            for name in sorted(suspected):
                self._count(name, NOT_READY if states[name].reports_failure else renewals[name], now, tasks)
            for name, taint in taints.items():
                await self._remove_if_stale(name, taint, renewals[name])
        except EngineError as error:
            logger.debug("cannot check the silent nodes: %s", error)
            return True
        # Once Kubernetes has noticed a loss too, the watch of the Nodes reports the kubelet's return.
        is_counting = any(renewals[name] for name in suspected - self._evacuations.keys())
        return is_counting or any(states[name].is_ready for name in (*suspected, *taints))

    def _client(self) -> KubernetesClient:
        """Return a client, even while this master is not ready: its own Node may be the one that has failed."""
        if self._kubeconfig is None:
            return connect(self._host)
        return KubernetesClient(self._kubeconfig.get_secret_value(), OWNER)

    def _count(self, name: str, renewal: str, now: float, tasks: asyncio.TaskGroup) -> None:
        if name in self._evacuations and self._evacuations[name][0].renewal != renewal:
            self._stop_evacuation(name)
        silence = observe(self._silences.get(name), renewal, now, self._after)
        self._silences[name] = silence
        if silence.seconds >= self._after and name not in self._evacuations:
            from kairos_failover.evacuation import Evacuation  # noqa: PLC0415 - most masters never need it

            evacuation = Evacuation(self._host, name, renewal, self._live_nodes, client=self._client)
            self._evacuations[name] = (evacuation, tasks.create_task(evacuation.run()))

    def _stop_evacuation(self, name: str) -> None:
        _, task = self._evacuations.pop(name)
        task.cancel()

    def _live_nodes(self) -> set[str]:
        """Ask gossip again, since `_nodes` is as old as the last request that hangs."""
        return {each.name for each in self._nodes if each.is_ready and self._is_alive(each)}

    def _is_alive(self, node: NodeView) -> bool:
        if node.machine is None:
            return node.is_ready
        return self._host.is_online(node.machine.peer)

    async def _remove_if_stale(self, name: str, taint: str, renewal: str) -> None:
        if taint != renewal:
            why = "its kubelet is back"
        elif not self._is_on and self._lifted.get(name) != taint:
            why = "failover is off"
        else:
            return
        if await change_taint(connect(self._host), name, taint, None):
            logger.info("removed the taint %s from the node %s, because %s", LOST, name, why)
        if taint == renewal:  # only once, because failover may still be on at another master
            self._lifted[name] = taint
