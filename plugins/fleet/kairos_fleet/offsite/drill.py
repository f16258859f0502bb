"""Isolates the pods of a drill, because they have the live cluster's Secrets and volumes."""

import asyncio
from pathlib import Path

from kairos_core import EngineError, JobHost
from kairos_fleet.restore_requests import REBUILD_PREFIX
from kairos_sdk.errors import disk_errors
lazy from kairos_sdk.firewall import isolation
lazy from kairos_sdk.host.blocking import finish_in_thread

MARKER = "drill"
"""A file in the state directory: the pods may be isolated."""

LOAD_TIMEOUT = 15.0
"""Seconds for which Kubernetes waits for the rules. The node then reports an error, and tries again."""


class Drill:
    """Follows the signed `RebuildState`. The rules stay until that says that the drill has ended."""

    def __init__(self, host: JobHost) -> None:
        self._host = host
        self._is_isolated = asyncio.Event()

    async def run(self) -> None:
        """Keep the pods isolated during each drill, until cancelled. Raises KairosError."""
        host = self._host
        marker = host.state_directory / MARKER
        while host.engine is not None:
            if not marker.exists():
                await host.wait_until(self._is_drill)
                with disk_errors(f"write {marker}"):
                    marker.touch()
            try:
                async with asyncio.TaskGroup() as tasks:
                    keeping = tasks.create_task(isolation.keep_isolated(host, marker, self._is_isolated.set))
                    await host.wait_until(lambda: self._is_drill() is False)
                    keeping.cancel()
            finally:
                self._is_isolated.clear()
            await finish_in_thread(end_drill, host.state_directory)

    async def before_kubernetes(self) -> None:
        """Keep the restored cluster from starting before its pods are isolated. Raises EngineError."""
        if self._is_drill():
            try:
                await asyncio.wait_for(self._is_isolated.wait(), LOAD_TIMEOUT)
            except TimeoutError:
                raise EngineError("the drill's pods are not isolated yet. See: kairos doctor") from None

    def _is_drill(self) -> bool | None:
        """Return None if this node knows of no rebuild."""
        state = self._host.signed_values(REBUILD_PREFIX).get(self._host.me.cluster)
        return None if state is None else state.get("is_drill") is True


def end_drill(state_directory: Path) -> list[str]:
    """Let this machine's pods reach the outside again, and return the steps done. Blocks. Raises ServiceError."""
    marker = state_directory / MARKER
    if not marker.exists():
        return []
    done = isolation.end_isolation()
    marker.unlink()
    return done
