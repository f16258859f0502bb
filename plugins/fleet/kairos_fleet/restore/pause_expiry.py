"""Ends a pause of the API whose command no longer renews its `Lease`, or holds the pause for that command."""

from __future__ import annotations

import asyncio
import logging
import time
from base64 import b64decode, b64encode
from collections.abc import Callable
from contextlib import suppress
from enum import StrEnum

from kairos_app.api.client import ApiClient
from kairos_core import ControlError, JobHost, KairosError
from kairos_core.crypto.seal import unseal
from kairos_fleet.files import make_directory, write_file
from kairos_fleet.pause_lease import CONTEXT, DURATION, PREFIX, Lease
from kairos_fleet.restore_requests import read_requests
from kairos_sdk.host.blocking import finish_in_thread

logger = logging.getLogger(__name__)

CHECK = 0.25
"""Seconds between two looks at the lease. The command waits that long for its hold."""

RETRY = 5.0
"""Seconds until a failed step is tried again."""

_FILE = "fleet/pause"


class _Outcome(StrEnum):
    HELD = "held"
    EXPIRED = "expired"


class Pause:
    """The pause of one generation, on a master. Its outcome is saved first, so a restart cannot reverse it."""

    def __init__(self, host: JobHost, cluster_id: str, generation: int) -> None:
        self.generation = generation
        self._host = host
        self._cluster_id = cluster_id
        self._deciding = asyncio.Lock()

    async def watch(self, on_hold: Callable[[], None]) -> None:
        """Follow the lease until the pause is held, or until this is cancelled."""
        seen = None
        renewed = time.monotonic()
        while True:
            if (lease := self._lease()) != seen:
                seen = lease
                renewed = time.monotonic()
            if lease and (lease.wants_hold or time.monotonic() - renewed > DURATION):
                try:
                    if await self._decide(_Outcome.HELD if lease.wants_hold else _Outcome.EXPIRED) is _Outcome.HELD:
                        on_hold()
                        return
                    logger.warning("the command that has paused the API does not renew the pause, so it ends")
                    await asyncio.to_thread(self._end, lease)
                except (KairosError, OSError, ValueError) as error:
                    logger.error("cannot end or hold the pause of the API: %s", error)
                await asyncio.sleep(RETRY)
            await asyncio.sleep(CHECK)

    async def hold(self) -> None:
        """Keep the pause from expiring. Raises ControlError if it is too late, and OSError."""
        if await self._decide(_Outcome.HELD) is _Outcome.EXPIRED:
            raise ControlError("the pause of the API has expired. Run the command again")

    def _lease(self) -> Lease | None:
        host = self._host
        lease = Lease.from_json(read_requests(host, PREFIX).get(self._cluster_id))
        return lease if lease and (lease.generation, lease.master) == (self.generation, str(host.me.peer)) else None

    async def _decide(self, wanted: _Outcome) -> _Outcome:
        """Return the first outcome that was ever wanted for this pause."""
        async with self._deciding:
            return await finish_in_thread(self._save_first, wanted)

    def _save_first(self, wanted: _Outcome) -> _Outcome:
        path = self._host.state_directory / _FILE
        lines = {each: f"{self._cluster_id} {self.generation} {each}".encode() for each in _Outcome}
        with suppress(FileNotFoundError):
            saved = path.read_bytes()
            for outcome, line in lines.items():
                if saved == line:
                    return outcome
        make_directory(path.parent)
        write_file(path, lines[wanted])
        return wanted

    def _end(self, lease: Lease) -> None:
        """Begin the next generation. Both ways lose against a restore that this master has not heard of."""
        client = ApiClient(f"unix://{self._host.api_socket}", {})
        if self._host.operator is None:
            client.post({"after": self.generation, "yields": True}, "cluster", "continue")
        else:
            order = unseal(self._host.identity, b64decode(lease.sealed_order), CONTEXT)
            client.put({"orders": [b64encode(order).decode()]}, "orders")
