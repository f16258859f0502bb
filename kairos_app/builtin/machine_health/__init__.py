"""The built-in plugin `machine_health`: reports a failed disk, undervoltage, and a Kubernetes that keeps exiting."""

from __future__ import annotations

from kairos_core import Job, Register, hookimpl


@hookimpl
def register_job(register: Register[Job]) -> None:
    register("machine-health", _create_job, needs_root=False)


def _create_job() -> Job:
    from kairos_app.builtin.machine_health.job import MachineHealthJob  # noqa: PLC0415 - commands never need it

    return MachineHealthJob()
