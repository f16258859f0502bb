"""Publishes when this machine's certificates expire, and renews them in time."""

from __future__ import annotations

import asyncio
import logging
import time
import zlib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path

from kairos_core import Certificates, EngineState, Finding, JobHost, KairosError, Metric, Severity
from kairos_core.model import READY_TIMEOUT, FindingKind
from kairos_fleet.certificates import renewal_window
from kairos_fleet.certificates.renewal_window import DAY, expiry_of
from kairos_fleet.files import write_file
from kairos_fleet.inventory.certificate_expiry import Expiry
from kairos_fleet.inventory.publisher import Inventory
from kairos_fleet.rollout.health import wait_until_ready
from kairos_fleet.turns.local_turns import LocalTurns
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.blocking import finish_in_thread

logger = logging.getLogger(__name__)

CHECK_INTERVAL = 3600.0
"""Seconds between two readings of the certificates, at most. They are also read when the engine's state changes."""

SHORTEST_PAUSE = 60.0
"""Seconds between two readings, at least, while the engine's state stays the same."""

POLL = 1.0
"""Seconds between two checks for a service that the agent has not started yet."""

WORKER_DELAY = 3600.0
"""Seconds over which workers spread their renewals if all of them are overdue, as after an upgrade of Kairos."""

PATIENCE = 300.0
"""Seconds that a master waits for unready masters at least. It may wait for up to half of the remaining time."""

CRASH_TIMEOUT = 300.0
"""Seconds after a renewal in which Kubernetes may keep failing. It may need other masters to renew theirs too."""

_CERTIFICATE_RENEWAL_FAILED = FindingKind("certificate-renewal-failed", is_per_machine=True)


class Renewal:
    """Renews this machine's Kubernetes certificates. If `is_automatic` is False, it only reports their expiry."""

    def __init__(
        self, host: JobHost, directory: Path, inventory: Inventory, turns: LocalTurns, *, is_automatic: bool
    ) -> None:
        self._host = host
        self._inventory = inventory
        self._turns = turns
        self._is_automatic = is_automatic
        self._unfinished = directory / "renewing-certificates"  # new files may exist that no process uses yet
        self._own = Expiry()
        self._error = ""
        self._retry_at = 0.0
        self._share = zlib.crc32(str(host.me.peer).encode()) / (1 << 32)

    async def run(self) -> None:
        """Check the certificates until cancelled."""
        certificates = self._host.engine.certificates() if self._host.engine else None
        while certificates is not None:
            state = self._host.engine_state
            try:
                await self._check(certificates)
            except KairosError as error:
                if str(error) != self._error:
                    logger.warning("cannot renew the certificates of Kubernetes: %s", error)
                self._error = str(error)
            with suppress(TimeoutError):
                async with asyncio.timeout(self._part_of_remaining(CHECK_INTERVAL, SHORTEST_PAUSE)):
                    await self._host.wait_until(lambda: self._host.engine_state is not state)  # noqa: B023

    def facts(self) -> Mapping[str, str]:
        """Return the `kairos status` line that shows the earliest certificate expiry in the cluster."""
        return renewal_window.facts(self._machines(), time.time())

    def examine(self) -> Sequence[Finding]:
        """Return findings for certificates that expire soon on any machine, and for a failed renewal on this one."""
        found = list(renewal_window.examine(self._machines(), time.time()))
        if self._error:
            message = f"cannot renew the certificates of Kubernetes: {self._error}"
            remedy = "fix the cause; Kairos tries again within a day, and when the agent restarts"
            found.append(Finding("certificates", Severity.WRONG, message, remedy, kind=_CERTIFICATE_RENEWAL_FAILED))
        return found

    def metrics(self) -> Sequence[Metric]:
        """Return the gauges for this machine's certificates."""
        return tuple(renewal_window.metrics(self._own))

    def _machines(self) -> dict[str, Expiry]:
        return {each.name: each.certificates for each in self._inventory.machines().values() if each.certificates}

    async def _check(self, certificates: Certificates) -> None:
        if not await self._is_due(certificates):
            self._error = ""
        if time.monotonic() < self._retry_at or not await self._should_renew(certificates):
            return
        if self._is_master() and self._own.ends < time.time() and self._host.engine_state is not EngineState.READY:
            # It serves nothing, so it needs no turn. And it becomes ready only after most masters have renewed theirs.
            await self._renew(certificates)
            return
        delay = 0.0 if self._is_master() else self._share * self._part_of_remaining(WORKER_DELAY, SHORTEST_PAUSE)
        if not self._error:  # a retry must not hide the earlier failure from other machines
            self._publish(replace(self._own, planned=int(time.time() + delay)))
        await asyncio.sleep(delay)
        while not self._is_master() and time.time() < self._own.ends and self._is_a_master_due():  # noqa: ASYNC110
            await asyncio.sleep(SHORTEST_PAUSE)
        deadline = time.monotonic() + (1 + self._share) * max(PATIENCE, (self._own.ends - time.time()) / 4)
        async with self._turns.turn("to renew its certificates", is_urgent=lambda: time.monotonic() > deadline):
            if await self._should_renew(certificates):  # another restart may have renewed them meanwhile
                await self._renew(certificates)

    def _publish(self, own: Expiry) -> None:
        self._own = own
        self._inventory.add("certificates", asdict(own))

    async def _is_due(self, certificates: Certificates) -> bool:
        """Publish when this machine's certificates expire, and return True if it is time to renew them."""
        own = expiry_of(await certificates.read(), is_automatic=self._is_automatic)
        self._publish(replace(own, planned=self._own.planned))
        if not self._is_automatic or not own.ends:
            return False
        return time.time() >= own.renews_at(0 if self._is_master() else self._share) or self._unfinished.exists()

    async def _should_renew(self, certificates: Certificates) -> bool:
        """Return True if renewal is due, and Kubernetes is either ready or broken by expired certificates."""
        if not await self._is_due(certificates):
            return False
        is_urgent = self._own.ends < time.time() or self._unfinished.exists()
        if not is_urgent:
            return self._host.engine_state is EngineState.READY
        is_running = await self._is_broken() or self._host.engine_state is EngineState.READY
        return is_running and await self._is_due(certificates)  # k3s and k0s renew them when they start

    async def _is_broken(self) -> bool:
        """Return True if the engine's service has been started, but Kubernetes is not ready.

        The agent also reports `starting` or `failed` before it starts the service, and during a restore or an upgrade.
        Wait for the end of those: a renewal restarts the service, and an engine refuses that for a stopped one.
        """
        assert self._host.engine is not None
        while self._host.engine_state in (EngineState.STARTING, EngineState.FAILED):
            state = (await self._host.engine.status()).state
            if state in (EngineState.STARTING, EngineState.FAILED) and not self._host.is_engine_pending:
                return True
            await asyncio.sleep(POLL)
        return False

    async def _renew(self, certificates: Certificates) -> None:
        logger.info("renewing the certificates of Kubernetes")
        self._retry_at = time.monotonic() + self._part_of_remaining(DAY, SHORTEST_PAUSE)
        with disk_errors(f"write {self._unfinished}"):
            await finish_in_thread(write_file, self._unfinished, b"")
            await certificates.renew()
            self._retry_at = max(self._retry_at, time.monotonic() + 2 * READY_TIMEOUT)  # Kubernetes was restarted
            self._unfinished.unlink()
        await wait_until_ready(self._host, crash_timeout=CRASH_TIMEOUT)
        if await self._is_due(certificates):
            leaves = (each for each in await certificates.read() if not each.is_authority)
            first = min(leaves, key=lambda each: each.not_after)
            raise OperationError(f"the engine did not replace {first.name}. If you issued it yourself, issue a new one")
        logger.info("the certificates of Kubernetes are renewed")
        self._error = ""
        self._retry_at = 0.0

    def _is_a_master_due(self) -> bool:
        """Return True if an online master is about to renew its own certificates.

        A k3s worker must wait for that, because it copies kube-proxy's certificate from a master.
        """
        host = self._host
        machines = self._inventory.machines()
        masters = (host.cluster.masters if host.cluster else frozenset()) & machines.keys()
        expiries = (machines[peer].certificates for peer in masters if host.is_alive(peer))
        return any(each and each.is_automatic and 0 < each.due <= time.time() for each in expiries)

    def _is_master(self) -> bool:
        return self._host.me.role is not None and self._host.me.role.is_master

    def _part_of_remaining(self, longest: float, shortest: float) -> float:
        """Return 1/8 of the seconds until the first certificate expires, clamped between `shortest` and `longest`."""
        return max(shortest, min(longest, (self._own.ends - time.time()) / 8)) if self._own.ends else longest
