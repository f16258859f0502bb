"""Carries out `kairos restart` on this machine: restarts the agent, Kubernetes or the machine, once per command.

The target is `{"what": "agent" | "engine" | "machine", "offline": KEYS}`. `prepare` saves a mark of what is running.
`apply` restarts it only while that mark is current, so it does nothing more when it is called again afterwards.
"""

from __future__ import annotations

import asyncio
import json
from functools import partial
from typing import Any

from kairos_app.install.this_agent import restart_agent
from kairos_core import EngineService, KairosError
from kairos_core.host.damaged_files import read_json
from kairos_fleet.files import write_file
from kairos_fleet.fleet import Fleet
from kairos_fleet.restart.machine import current_boot, reboot_command, start_time
from kairos_fleet.rollout.health import CRASH_TIMEOUT, has_pod_network, require_accepted_arguments, wait_until_ready
from kairos_fleet.rollout.kinds import Action
from kairos_fleet.rollout.order import Order, key_of
from kairos_fleet.rollout.rules import Need
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.service.supervisor import run_program

NOTICE = 1.0
"""Seconds before the agent stops, in which the other machines learn that its turn has begun."""

STOP_TIMEOUT = 600.0
"""Seconds in which a restart must end this agent."""

ERROR_DELAY = 15.0
"""Seconds to wait before an error of the restart counts. The shutdown itself may have caused it."""

BOOT_TIMEOUT = 300.0
"""Seconds after a reboot in which Kubernetes may keep exiting, as while its network or its disks are missing."""


class Restart(Action):
    """Restarts the agent, the Kubernetes service, or the machine."""

    def __init__(self, fleet: Fleet) -> None:
        self._host = fleet.host
        self._turns = fleet.turns
        self._agent_run = fleet.agent_run
        self._file = fleet.directory / "restart.json"

    async def prepare(self, order: Order) -> Need:
        what = _what(order)
        saved = self._saved(order)
        if saved.get("attempt") == order.attempt:
            if saved.get("mark") != self._mark(order):
                return Need.NOTHING
        elif not saved and self._has_started_since(order):
            return Need.NOTHING
        if what == "engine":
            await self._require_service()
        if what == "machine":
            reboot_command()
        await self._save(order, self._mark(order))
        return Need.DRAIN if what == "machine" and await self._service() else Need.TURN

    async def apply(self, order: Order) -> None:
        what = _what(order)
        saved = self._saved(order)
        if not saved:
            raise OperationError(
                f"{self._file} is missing or damaged, so it is unknown whether the restart has happened"
            )
        is_due = saved.get("mark") == self._mark(order)
        if what == "engine":
            service = await self._require_service()
            if is_due:
                await service.stop()
                await self._save(order, "stopped")
            await service.start()
        elif is_due:
            await _end_this_agent(what)
        if await self._service():
            wait = partial(
                wait_until_ready,
                self._host,
                crash_timeout=BOOT_TIMEOUT if what == "machine" else CRASH_TIMEOUT,
                needs_pod_network=saved.get("had_pod_network", True),
            )
            await wait()
            if await self._turns.restart_within_rollout():  # a master was still ready with its old configuration
                await wait()
            require_accepted_arguments(self._host, saved.get("arguments_error"))

    async def revert(self, order: Order) -> None:
        if _what(order) != "engine":
            raise OperationError("a restart cannot be undone")
        await (await self._require_service()).start()
        await wait_until_ready(self._host)

    def _mark(self, order: Order) -> str:
        return self._agent_run if _what(order) == "agent" else current_boot()

    def _has_started_since(self, order: Order) -> bool:
        """Return True if this machine was offline when the restart was ordered, and has started since then.

        The clock decides only for offline machines, so a wrong clock cannot make any other machine skip its restart.
        """
        was_offline = key_of(self._host.me.peer) in order.target.get("offline", "").split()
        return was_offline and start_time("self" if _what(order) == "agent" else "1") > order.time

    def _saved(self, order: Order) -> dict[str, Any]:
        try:
            saved = read_json(self._file)
            return dict(saved) if saved["id"] == order.id else {}
        except OSError, KeyError, TypeError, ValueError:
            return {}

    async def _save(self, order: Order, mark: str) -> None:
        before = {"arguments_error": self._host.arguments_error, "had_pod_network": await has_pod_network(self._host)}
        before |= self._saved(order)  # the state before the first attempt counts
        text = json.dumps({**before, "id": order.id, "attempt": order.attempt, "mark": mark})
        with disk_errors(f"write {self._file}"):
            await finish_in_thread(write_file, self._file, text.encode())

    async def _service(self) -> EngineService | None:
        return await self._host.engine.service() if self._host.engine else None

    async def _require_service(self) -> EngineService:
        if (service := await self._service()) is None:
            raise OperationError("Kubernetes is not installed on the machine")
        return service


def _what(order: Order) -> str:
    if (what := order.target.get("what")) not in ("agent", "engine", "machine"):
        raise OperationError("the machine's version of Kairos does not know this kind of restart. Upgrade its agent")
    return str(what)


async def _end_this_agent(what: str) -> None:
    """Restart the agent or reboot the machine, and wait to be cancelled. Raises KairosError if that does not happen."""
    await asyncio.sleep(NOTICE)
    if what == "agent":
        restart_agent()
    else:
        try:
            await run_program(*reboot_command())
        except KairosError:
            await asyncio.sleep(ERROR_DELAY)
            raise
    await asyncio.sleep(STOP_TIMEOUT)
    raise OperationError(f"the {what} has not restarted after {STOP_TIMEOUT / 60:.0f} min")
