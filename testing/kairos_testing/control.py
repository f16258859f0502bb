"""A fake of the agent's `Control` interface, for testing API clients without a real node."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from dataclasses import replace
from typing import Any

from kairos_app.control.interface import Control, MachineStatus, NodeStatus
from kairos_app.health.summary import MachineState
from kairos_core.agent.traffic import Traffic
from kairos_core.errors import ControlError
from kairos_core.interfaces.job import Job
from kairos_core.interfaces.transport import Stream
from kairos_core.model import Finding, PeerId, Role, Severity
from kairos_core.version import __version__


def fake_machine(number: int, role: Role | None = Role.WORKER, *, name: str = "", alive: bool = True) -> MachineStatus:
    """Return a fake machine whose peer id and addresses are derived from `number` (1 to 250)."""
    return MachineStatus(
        peer=PeerId(bytes([number]) * 32),
        name=name or f"node-{number}",
        kind="node",
        role=role,
        address=f"10.1.0.{number}",
        underlay=f"192.0.2.{number}:7373",
        alive=alive,
        engine="ready" if alive else "",
        message="",
        os="linux",
        arch="amd64",
        version=__version__,
        state=MachineState.READY if alive else MachineState.SILENT,
    )


class FakeControl(Control):
    """A fake node with three machines and an in-memory ledger. Set its attributes to change its responses."""

    def __init__(self) -> None:
        me = fake_machine(1, Role.MASTER)
        self.node = NodeStatus(
            me=me,
            network_id="kairos",
            phase="ready",
            cluster_id="c1",
            guarantee="at most one cluster: 2 of 3 votes decide",
            machines=(me, fake_machine(2), fake_machine(3, None, alive=False)),
            entries=7,
            drops={"unknown_key": 4},
            plugins=({"kind": "engine", "name": "k3s", "state": "chosen"},),
            warnings=(),
            milestones={"started": 1000.0, "discovered": 1001.5},
            digest="0123456789abcdef",
            networks={"vpn": {"peers": 2}},
        )
        self.buckets: dict[str, dict[str, Any]] = {"role": {"node-2": "worker"}}
        self.roles: dict[PeerId, Role | None] = {}
        self.carried: Traffic | None = None
        self.config: str | None = None
        self.direct_config: str | None = None
        self.refusal: Exception | None = None
        self.findings: tuple[Finding, ...] = (Finding("clock", Severity.OK, "the clock is right"),)
        self.adopted: list[str] = []
        self.left: list[bool] = []
        self.states: dict[str, Mapping[str, Any]] = {"vpn": {"peers": 2, "interface": "kairos0"}}
        self.orders: list[tuple[str, dict[str, Any]]] = []
        self.answer: Mapping[str, Any] = {}
        self.jobs: dict[str, Job] = {}
        self.streams: dict[tuple[PeerId, str], Stream] = {}
        self._watchers: set[asyncio.Queue[tuple[str, str, Any]]] = set()

    @property
    def watchers(self) -> int:
        """The number of open `watch` iterators."""
        return len(self._watchers)

    def change(self, **fields: Any) -> None:
        """Replace the given fields of the fake node's status."""
        self.node = replace(self.node, **fields)

    def status(self) -> NodeStatus:
        """Return the status stored in the attribute `node`."""
        return self.node

    def ledger(self, bucket: str | None = None) -> Mapping[str, Mapping[str, Any]]:
        """Return the ledger stored in the attribute `buckets`, or only the named bucket."""
        if bucket is None:
            return self.buckets
        return {bucket: self.buckets[bucket]} if bucket in self.buckets else {}

    async def put(self, bucket: str, key: str, value: Any) -> None:
        """Write a ledger entry, or raise the error in `refusal` if one is set."""
        self._check()
        self.buckets.setdefault(bucket, {})[key] = value
        self._notify(bucket, key, value)

    async def delete(self, bucket: str, key: str) -> None:
        """Delete a ledger entry, or raise the error in `refusal` if one is set."""
        self._check()
        entries = self.buckets.get(bucket, {})
        entries.pop(key, None)
        if not entries:
            self.buckets.pop(bucket, None)
        self._notify(bucket, key, None)

    async def watch(self) -> AsyncIterator[tuple[str, str, Any]]:
        """Yield the changes made by `put` and `delete`."""
        queue: asyncio.Queue[tuple[str, str, Any]] = asyncio.Queue()
        self._watchers.add(queue)
        try:
            while True:
                yield await queue.get()
        finally:
            self._watchers.discard(queue)

    async def set_role(self, peer: PeerId, role: Role | None) -> None:
        """Record the role in `roles`, or raise the error in `refusal` if one is set."""
        self._check()
        self.roles[peer] = role

    async def new_generation(self, *, force: bool = False) -> int:
        """Increment the cluster generation. Unless forced, raise the error in `refusal` if one is set."""
        if not force:
            self._check()
        self.change(generation=self.node.generation + 1)
        return self.node.generation

    async def adopt(self, cluster_id: str) -> None:
        """Record the cluster in `adopted`, or raise the error in `refusal` if one is set."""
        self._check()
        self.adopted.append(cluster_id)

    async def leave(self, *, at_once: bool = False) -> None:
        """Simulate `kairos leave`: record the call in `left`, and set the phase to "left". Raises `refusal` if set."""
        self._check()
        self.left.append(at_once)
        self.change(phase="left")

    def job(self, name: str) -> Job | None:
        """Return a job from the attribute `jobs`, or None. The fake does not run it."""
        return self.jobs.get(name)

    async def open_stream(self, peer: PeerId, service: str) -> Stream:
        """Return the stream that the attribute `streams` has for the peer and service. Raises ControlError if none."""
        return self.streams.get((peer, service)) or await super().open_stream(peer, service)

    def doctor(self) -> tuple[Finding, ...]:
        """Return the doctor findings stored in the attribute `findings`."""
        return self.findings

    def network(self, name: str) -> Mapping[str, Any]:
        """Return a network plugin's state from the attribute `states`. Raises ControlError if it has none."""
        if name not in self.states:
            raise ControlError(f"this node has no network plugin {name!r}")
        return self.states[name]

    async def order(self, network: str, order: Mapping[str, Any]) -> Mapping[str, Any]:
        """Record a request to a network plugin, and return the attribute `answer`.

        The request is appended to `orders`. If `refusal` is set, that error is raised instead.
        """
        self._check()
        self.orders.append((network, dict(order)))
        return self.answer

    def kubeconfig(self) -> str:
        """Return the kubeconfig stored in the attribute `config`. Raises ControlError if it is None."""
        if self.config is None:
            raise ControlError("there is no kubeconfig: no master is ready yet. `kairos status` shows the progress.")
        return self.config

    def direct_kubeconfig(self) -> str:
        """Return the kubeconfig stored in `direct_config`, or the one in `config` if that is None."""
        return self.direct_config or self.kubeconfig()

    def traffic(self) -> Traffic | None:
        """Return the node's total traffic, which this fake reads from the attribute `carried`."""
        return self.carried

    def traffic_by_peer(self) -> Mapping[PeerId, Traffic] | None:
        """Return fake traffic counters by peer: only the second machine has traffic, from the attribute `carried`."""
        return {self.node.machines[1].peer: self.carried} if self.carried else None

    def traffic_by_lane(self) -> Mapping[str, Traffic] | None:
        """Return fake traffic counters by type: only datagrams have traffic, from the attribute `carried`."""
        return {"datagrams": self.carried} if self.carried else None

    def _check(self) -> None:
        if self.refusal:
            raise self.refusal

    def _notify(self, bucket: str, key: str, value: Any) -> None:
        for queue in self._watchers:
            queue.put_nowait((bucket, key, value))
