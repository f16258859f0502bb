"""Runs the cloud-config stages that upstream's provider runs before and after Kubernetes first starts.

Source: kairos-io/provider-kairos, internal/role/p2p/master.go and worker.go.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Sequence
from contextlib import suppress
from subprocess import DEVNULL

from kairos_core import EngineState, Finding, Job, JobHost, NodePlan, Severity
from kairos_os_provider import paths, rejection
from kairos_sdk.host.processes import child_process
from kairos_sdk.host.trees import delete_tree

logger = logging.getLogger(__name__)

STOP_TIMEOUT = 5.0
"""Seconds that a stage has to exit after SIGTERM, when the agent stops, before it is killed."""

MAX_LOG_SIZE = 1 << 20
"""Bytes above which the next stage begins a new log. Nothing else rotates it."""


def _rotate_log() -> None:
    with suppress(OSError):  # the stage matters more
        if paths.STAGE_LOG.stat().st_size > MAX_LOG_SIZE:
            paths.STAGE_LOG.replace(f"{paths.STAGE_LOG}.1")


async def run_logged(*command: str) -> str:
    """Run a command with its output in the stage log. Return a warning if it fails, and otherwise "".

    The command inherits no pipe, because kairos-agent would wait for any daemon that keeps one open.
    """
    _rotate_log()
    try:
        paths.STAGE_LOG.parent.mkdir(parents=True, exist_ok=True)
        with open(os.open(paths.STAGE_LOG, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "wb") as log:  # noqa: ASYNC230
            async with child_process(*command, grace=STOP_TIMEOUT, stdin=DEVNULL, stdout=log, stderr=log) as process:
                code = await process.wait()
    except OSError as error:
        return f"cannot run {' '.join(command)}: {error.strerror}"
    return f"{' '.join(command)} failed with exit code {code}; see {paths.STAGE_LOG}" if code else ""


async def run_stage(stage: str) -> str:
    """Run a stage of the cloud-config. Return a warning if it fails; as in upstream, a failure stops nothing."""
    return await run_logged("kairos-agent", "run-stage", stage)


class RoleStages(Job):
    """Runs the cloud-config stages before and after Kubernetes starts, once for each role that this machine gets.

    The stages are `provider-kairos.bootstrap.before.ROLE` and `provider-kairos.bootstrap.after.ROLE`.
    """

    def __init__(self) -> None:
        self._running = ""
        self._role: str | None = None

    async def before_kubernetes(self, plan: NodePlan) -> None:
        if paths.STATE.is_dir():
            await self._run_once("before", plan.role.value)
            self._role = plan.role.value

    async def run(self, host: JobHost) -> None:
        if not paths.STATE.is_dir():
            return
        async for _ in host.changes():
            if self._role is not None and host.engine_state is EngineState.READY:
                role = self._role
                self._role = None
                await self._run_once("after", role)

    def examine(self) -> Sequence[Finding]:
        findings = rejection.examine()
        if self._running:
            message = f"the cloud-config stage {self._running} is still running; its output is in {paths.STAGE_LOG}"
            findings.append(Finding("stage", Severity.NOTE, message, code="stage-running", subject=self._running))
        return tuple(findings)

    def remove(self) -> Sequence[str]:
        if not paths.STATE.is_dir():
            return ()
        delete_tree(paths.STATE)
        return (f"removed {paths.STATE}",)

    async def _run_once(self, moment: str, role: str) -> None:
        """Run a stage unless it has finished before. A stage that a reboot interrupted runs again."""
        marker = paths.STATE / f"{moment}.{role.replace('/', '-')}.done"
        if marker.exists():
            return
        self._running = f"provider-kairos.bootstrap.{moment}.{role}"
        logger.info("running the stage %s", self._running)
        try:
            if warning := await run_stage(self._running):
                logger.warning("%s", warning)
        finally:
            self._running = ""
        marker.touch()
