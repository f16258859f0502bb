"""The demo's measurements, and the check that its cluster works."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any

from kairos_core.model import Role
from kairos_testing.kubernetes import Answers


@dataclass(frozen=True, slots=True)
class DemoNode:
    """One node of the finished cluster."""

    name: str
    peer_id: str
    role: str
    vpn_ip: str
    ready: bool


@dataclass(frozen=True, slots=True)
class DemoResult:
    """The demo's measurements. `pings` maps (source name, target name) to milliseconds, or None if lost.

    `ways` maps the same pairs to their VPN path: `direct`, `punched` (direct through two NATs), or a relay. `workload`
    is None with the fake engine, which runs no pods.
    """

    nodes: tuple[DemoNode, ...]
    seconds: Mapping[str, float]
    pings: Mapping[tuple[str, str], float | None]
    median_ms: float | None
    kubeconfig: str
    engine: str
    ways: Mapping[tuple[str, str], str] = field(default_factory=dict)
    workload: Answers | None = None

    def document(self) -> dict[str, Any]:
        """Return the JSON of `kairos demo --json`."""
        answered = sum(result is not None for result in self.pings.values())
        return {
            "nodes": [asdict(node) for node in self.nodes],
            "seconds": dict(self.seconds),
            "ping": {"pairs": len(self.pings), "ok": answered, "median_ms": self.median_ms},
            "kubeconfig": self.kubeconfig,
            "engine": self.engine,
            "workload": self.workload and _counts(self.workload),
        }

    def fault(self) -> str | None:
        """Return a description of the cluster's problem, or None if it works."""
        initialisers = [node.name for node in self.nodes if node.role in (Role.MASTER, Role.CLUSTER_INIT)]
        if len(initialisers) != 1:
            return f"one node should have initialised the cluster, not {len(initialisers)}: {initialisers}"
        if lost := [f"{one} -> {other}" for (one, other), result in self.pings.items() if result is None]:
            return f"{len(lost)} of {len(self.pings)} pings over the VPN were lost: {', '.join(lost[:5])}"
        return None


def _counts(answers: Answers) -> dict[str, dict[str, int]]:
    checks: dict[str, Mapping[Any, bool]] = {"pods": answers.pods, "service": answers.service, "dns": answers.dns}
    return {name: {"checks": len(each), "ok": sum(each.values())} for name, each in checks.items()}
