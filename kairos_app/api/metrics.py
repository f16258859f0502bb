"""Prometheus metrics at /metrics, computed from the node's status at each scrape, without a global registry."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from prometheus_client import CollectorRegistry, PlatformCollector, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, InfoMetricFamily, Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.registry import Collector
from starlette.responses import Response

from kairos_app.control.interface import Control, NodeStatus
from kairos_app.health.summary import MachineState, current_engine
from kairos_core.agent.traffic import Traffic
from kairos_core.cluster.machine_names import unique_names
from kairos_core.model import EngineState

_ENGINE_STATES = frozenset((*EngineState, "none"))


class NodeCollector(Collector):
    """Collects a node's metrics from its `Control`."""

    def __init__(self, control: Control) -> None:
        self._control = control

    def collect(self) -> Iterator[Metric]:
        """Yield the current metric families."""
        status = self._control.status()
        yield from _network(status)
        yield _machine_states(status)
        yield from _node(status)
        gauges: dict[str, GaugeMetricFamily] = {}
        for metric in self._control.metrics():
            name = f"kairos_{metric.name}"
            gauge = gauges.setdefault(name, GaugeMetricFamily(name, metric.description))
            gauge.add_sample(name, dict(metric.labels), metric.value)
        yield from gauges.values()
        traffic = self._control.traffic()
        if traffic is not None:
            yield _traffic(traffic)


def _node(status: NodeStatus) -> Iterator[Metric]:
    info = InfoMetricFamily("kairos_node", "Identity, version and role of this node")
    role = status.me.role or "undecided"
    info.add_metric([], {"peer": str(status.me.peer), "version": status.me.version, "role": str(role)})
    yield info
    phase = GaugeMetricFamily("kairos_phase", "1 for the phase that this node is in", labels=["phase"])
    phase.add_metric([status.phase], 1)
    yield phase
    milestones = GaugeMetricFamily(
        "kairos_milestone_timestamp_seconds",
        "Unix time at which a milestone was reached",
        labels=["milestone"],
    )
    for name, when in status.milestones.items():
        milestones.add_metric([name], when)
    yield milestones
    networks = GaugeMetricFamily(
        "kairos_network", "Counters and gauges of each network plugin", labels=["network", "figure"]
    )
    for network, figures in status.networks.items():
        for figure, value in figures.items():
            networks.add_metric([network, figure], value)
    yield networks
    yield GaugeMetricFamily("kairos_warnings", "Warnings in kairos status", value=len(status.warnings))


def _network(status: NodeStatus) -> Iterator[Metric]:
    others = [machine for machine in status.machines if machine.peer != status.me.peer]
    others = [machine for machine in others if machine.state is not MachineState.REMOVED]
    alive = sum(machine.alive for machine in others)
    yield GaugeMetricFamily("kairos_peers", "Other nodes of the network", value=len(others))
    yield GaugeMetricFamily("kairos_peers_alive", "Other nodes that answer", value=alive)
    engines = GaugeMetricFamily("kairos_engines", "Nodes by the state of their engine", labels=["state"])
    reported = (current_engine(machine.engine, machine.state) or "none" for machine in status.machines)
    counts = Counter(state if state in _ENGINE_STATES else "unknown" for state in reported)
    for engine, count in {"ready": 0, **counts}.items():
        engines.add_metric([engine], count)
    yield engines
    machines = GaugeMetricFamily("kairos_machines", "Nodes by their state, without bridges", labels=["state"])
    states = Counter(machine.state for machine in status.machines if machine.kind == "node")
    for state in MachineState:
        machines.add_metric([state], states[state])
    yield machines
    yield GaugeMetricFamily("kairos_ledger_entries", "Entries in the ledger", value=status.entries)
    drops = CounterMetricFamily(
        "kairos_drops", "Packets and messages from peers that were dropped, by reason", labels=["reason"]
    )
    for reason, count in status.drops.items():
        drops.add_metric([reason], count)
    yield drops


def _machine_states(status: NodeStatus) -> Metric:
    """Return one series per machine. Series for the inactive states are left out, since every agent lists all nodes."""
    labels = ["machine", "peer", "role", "state"]
    family = GaugeMetricFamily("kairos_machine_state", "1 for the current state of each machine", labels=labels)
    nodes = [machine for machine in status.machines if machine.kind == "node"]
    names = unique_names({machine.peer: machine.name for machine in nodes})  # the alerts group by this label
    for machine in nodes:
        family.add_metric([names[machine.peer], str(machine.peer), machine.role or "undecided", machine.state], 1)
    return family


def _traffic(traffic: Traffic) -> Metric:
    family = CounterMetricFamily(
        "kairos_transport_bytes", "Bytes sent and received by the transport", labels=["direction"]
    )
    family.add_metric(["received"], traffic.received)
    family.add_metric(["sent"], traffic.sent)
    return family


def scrape(control: Control) -> Response:
    """Return the current metrics as an HTTP response."""
    registry = CollectorRegistry()
    registry.register(NodeCollector(control))
    ProcessCollector(registry=registry)
    PlatformCollector(registry=registry)
    return Response(generate_latest(registry), headers={"Content-Type": CONTENT_TYPE_LATEST})
