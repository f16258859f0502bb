"""An idle cluster with the same token and host names as the one under test. No step may change its data or health."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Set
from contextlib import asynccontextmanager

from kairos_testing.lifecycle.checking import require_no_crash
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.kubernetes_api import ApiUnavailable
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.observation import complaints_of
from kairos_testing.lifecycle.sequence import Move
from kairos_testing.lifecycle.stateless_pods import create_pods, stored_pods
from kairos_testing.lifecycle.steps.backups import until_formed
from kairos_testing.lifecycle.steps.objects import create_object
from kairos_testing.lifecycle.time_faults import HOUR
from kairos_testing.lifecycle.world import World

NETWORK_ID = "neighbour"

INTERVAL = 10.0
"""Seconds between two looks at the status during a move. A lower value finds shorter problems, and costs CPU time."""

SHARED_FAULTS = frozenset({"freeze", "suspend", "blackout", "wrong-clock"})
"""The faults that may strike the neighbour too: it stops while time is skipped, and all members vote on the time."""

SHARED_STEPS = frozenset({"replace-key"})
"""The steps that restart the neighbour's agents too, because the operator key belongs to the token."""

SHARED_FINDINGS = frozenset({"machines-pending-approval", "secret-not-rotated"})
"""The findings that a step may cause in the neighbour too, until it has ended.

The secret belongs to the token, and not to a cluster. So an approval lets a machine into both clusters, and a revoked
machine that still has the secret can return to either.
"""


class Neighbour:
    """A master and a worker. To save CPU time they have no laptop, so the master answers in its place."""

    def __init__(self, own: World) -> None:
        self._own = own
        self._expected: dict[str, object] = {}

    @classmethod
    async def beside(cls, world: World) -> Neighbour:
        """Form the cluster, give it an object, pods and a backup, and record its state. Raises Violation."""
        hosts = [Host(await world.lab.add(f"{NETWORK_ID}-{number}")) for number in (1, 2)]
        world.neighbours = hosts
        own = World(world.lab, hosts[0], world.engine, lambda line: None)
        own.every_host = hosts
        for number, (host, role) in enumerate(zip(hosts, ("master", "worker"), strict=True), 1):
            host.name = f"{world.host_prefix}-{number:02}"
            own.hosts[host.name] = host
            await world.engine.install(host.machine, world.engine.first_version)
            await host.install(world.cloud_config(sections={"hostname": host.name}, network_id=NETWORK_ID, role=role))
        await until_formed(own, hosts)
        await create_object(own)
        await create_pods(own)
        await own.terminal.run("backup", "create")
        neighbour = cls(own)
        neighbour._expected = await neighbour._read() | {"the problems": []}
        await neighbour.require_unchanged()
        world.terminal.note("  the neighbour is ready")
        return neighbour

    @asynccontextmanager
    async def unaffected_by(self, move: Move) -> AsyncIterator[None]:
        """Raise Violation if the status has shown a problem during the context, or if anything differs after it."""
        began = time.time()
        watch = asyncio.create_task(self._first_problems(began))
        try:
            yield
            is_shared = not (SHARED_FAULTS | SHARED_STEPS).isdisjoint((move.name, move.fault))
            if watch.done() and not is_shared:
                raise Violation(f"neighbour_is_unchanged: its status has shown {watch.result()}")
        finally:
            watch.cancel()
        await self.require_unchanged()

    async def require_unchanged(self) -> None:
        """Raise Violation unless the neighbour is as it was. It may still be waking up."""
        seen: dict[str, object] = {}

        async def is_unchanged() -> bool:
            seen.update(await self._read())
            return seen == self._expected

        try:
            await self._own.until("the neighbour is unchanged", is_unchanged)
        except Violation:
            changed = [f"{key} from {old} to {seen[key]}" for key, old in self._expected.items() if old != seen[key]]
            raise Violation(f"neighbour_is_unchanged: {'; '.join(changed)}") from None
        require_no_crash(self._own)

    async def _first_problems(self, began: float) -> list[str]:
        while True:
            has_slept = time.time() - began > HOUR  # days pass in jumps, after which its newest backup really is old
            if problems := await self._problems(SHARED_FINDINGS | {"backup-too-old"} if has_slept else SHARED_FINDINGS):
                return problems
            await asyncio.sleep(INTERVAL)

    async def _problems(self, ignored: Set[str] = frozenset()) -> list[str]:
        """Return the status' complaints, except those with these codes, and its work: an idle cluster has none."""
        status = await self._own.laptop.get("status")
        if status is None:
            return complaints_of(status)
        messages = tuple(
            each["message"] for each in (status["verdict"], *status["findings"]) if each["code"] in ignored
        )
        complaints = [each for each in complaints_of(status) if not each.startswith(messages)]
        return [*complaints, *(each["title"] for each in status["activities"])]

    async def _read(self) -> dict[str, object]:
        own = self._own
        listing = await own.laptop.get("backups") or {"backups": [], "offsite": None}
        try:
            pods = await stored_pods(own)
        except ApiUnavailable:
            pods = set()
        return {
            **await own.fingerprint(),
            "the starts of Kubernetes": [len(own.engine.starts(host.machine)) for host in own.live],
            "the pods": pods,
            "having a backup": any(each["copies"] for each in listing["backups"]),
            "the outside copy": listing["offsite"],
            "the problems": await self._problems(),
        }
