"""The built-in plugin `reserved_ports`. Only a node that runs Kubernetes loads its rules."""
# ruff: noqa: PLC0415

from __future__ import annotations

from collections.abc import Sequence

from kairos_core import EngineState, Finding, Job, JobHost, Register, hookimpl
from kairos_sdk.kernel.reconciler import KernelReconciler


@hookimpl
def register_job(register: Register[Job]) -> None:
    register("reserved-ports", ReservedPortsJob)


class ReservedPortsJob(Job):
    """Keeps Services and host ports from taking the ports that this node needs."""

    def __init__(self) -> None:
        self._kernel = KernelReconciler()

    def examine(self) -> Sequence[Finding]:
        return tuple(self._kernel.examine())

    async def run(self, host: JobHost) -> None:
        if host.engine is None:
            return
        await host.wait_until(lambda: host.engine_state is not EngineState.ABSENT)
        from kairos_app.builtin.reserved_ports.table import keep_ports_reserved
        from kairos_sdk.engine.foreign import wait_while_foreign

        await wait_while_foreign(host)  # its Services may have these ports
        await keep_ports_reserved(host, self._kernel)

    def remove(self) -> Sequence[str]:
        from kairos_app.builtin.reserved_ports.table import release_ports

        return release_ports()
