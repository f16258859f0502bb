"""Restarts Kubernetes on this machine during its turn."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kairos_fleet.errors import FleetError
from kairos_fleet.rollout.action import Action
from kairos_fleet.rollout.health import wait_until_ready
from kairos_fleet.rollout.order import Order
from kairos_fleet.rollout.rules import Need

if TYPE_CHECKING:
    from kairos_core import EngineService
    from kairos_fleet.fleet import Fleet


class Restart(Action):
    """Restarts the Kubernetes service."""

    def __init__(self, fleet: Fleet) -> None:
        self._host = fleet.host

    async def prepare(self, order: Order) -> Need:
        await self._service()
        return Need.TURN

    async def apply(self, order: Order) -> None:
        service = await self._service()
        await service.stop()
        await service.start()
        await wait_until_ready(self._host)

    async def revert(self, order: Order) -> None:
        await (await self._service()).start()
        await wait_until_ready(self._host)

    async def _service(self) -> EngineService:
        service = await self._host.engine.service() if self._host.engine else None
        if service is None:
            raise FleetError("Kubernetes is not installed on it")
        return service
