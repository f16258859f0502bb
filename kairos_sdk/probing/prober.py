"""Runs NAT probing for one protocol: observes its peers, asks the schedules, and operates the sockets."""

from __future__ import annotations

import asyncio
import logging
import secrets
from dataclasses import replace

from kairos_core.errors import NetworkError
from kairos_sdk.probing.dialer import Dialer
from kairos_sdk.probing.listener import Listener
from kairos_sdk.probing.schedule import DialSchedule, ListenSchedule
from kairos_sdk.probing.service import ProbedService, open_socket
from kairos_sdk.probing.view import GRACE, PUNCH_TIME, Durations, View

__all__ = ["Prober"]

logger = logging.getLogger(__name__)

BUSY_INTERVAL = 0.25
"""Seconds between steps while probes are sent, or a path has just been lost."""

IDLE_INTERVAL = 1.0
INTERVAL_PER_PEER = 0.02
"""Lengthens IDLE_INTERVAL in a large network, because each step reads the requests of all peers."""

MAX_CHECK_INTERVAL = 3600.0
"""The most seconds between two checks of a NAT that seems symmetric."""


class Prober:
    """Finds direct paths for a service. Create it in the event loop."""

    def __init__(self, service: ProbedService) -> None:
        self._service = service
        self._now = asyncio.get_running_loop().time
        self._run = secrets.randbits(16)
        self._listening = ListenSchedule()
        self._dialing = DialSchedule()
        self._listener: Listener | None = None
        self._dialer = Dialer(service, self._dialing)
        self._missing = Durations()  # the members and the hosts without a direct path
        self._steady_host = ""  # at which a check has shown that the NAT is not symmetric
        self._check_at = 0.0
        self._check_interval = PUNCH_TIME

    async def run(self) -> None:
        """Probe whenever it is needed, until cancelled."""
        interval = BUSY_INTERVAL
        try:
            while True:
                try:
                    interval = await self._step(await self._service.observe(is_urgent=interval == BUSY_INTERVAL))
                except (OSError, NetworkError) as error:  # no route, no free file descriptor, or a full ledger
                    logger.debug("NAT probing (%s) failed: %s", self._service.name, error)
                    interval = IDLE_INTERVAL
                await asyncio.sleep(interval)
        finally:
            self._close()

    async def _step(self, view: View | None) -> float:
        """Act on the facts, and return the seconds until the next step."""
        if view is None:
            self._close()
            self._service.publish(None)
            return IDLE_INTERVAL
        view = replace(view, own=replace(view.own, run=self._run, is_symmetric=await self._is_symmetric(view)))
        now = self._now()
        self._missing.update((*view.indirect, *view.lacking), now)
        self._listening.update(view, now)
        self._dialing.update(view, now)
        self._dialer.send(view.me)
        await self._listen(view.own.host)
        wanted = frozenset(host for host in view.lacking if self._missing.of(host, now) >= GRACE)
        self._service.publish(replace(view.own, wanted=wanted, offer=self._listener.offer if self._listener else None))
        if self._dialing.due(now) or any(self._missing.of(member, now) < PUNCH_TIME for member in view.indirect):
            return BUSY_INTERVAL
        return max(IDLE_INTERVAL, INTERVAL_PER_PEER * len(view.live))

    async def _is_symmetric(self, view: View) -> bool:
        """Check a NAT that seems symmetric with a new socket, if a member stays out of reach.

        A router that tracks stray packets moves the node's own socket to other ports, but can have a listener.
        """
        if not view.own.is_symmetric or view.own.host == self._steady_host:
            return False
        now = self._now()
        if now >= self._check_at and any(self._missing.of(member, now) >= PUNCH_TIME for member in view.partners):
            self._check_at = now + self._check_interval
            self._check_interval = min(4 * self._check_interval, MAX_CHECK_INTERVAL)
            with open_socket(self._service) as udp:
                if await self._service.outside_of(udp):
                    self._steady_host = view.own.host
                    self._check_at = now
        return view.own.host != self._steady_host

    async def _listen(self, host: str) -> None:
        opening = self._listening.opening
        if self._listener is not None and self._listener.opening is not opening:
            self._close_listener()
        if opening is not None:
            self._listener = self._listener or Listener(self._service, opening, host)
            await self._listener.open_ports()

    def _close_listener(self) -> None:
        if self._listener is not None:
            self._listener.close()
            self._listener = None

    def _close(self) -> None:
        self._close_listener()
        self._dialer.close()
