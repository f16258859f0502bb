"""Keeps the cluster's applications running when a machine is lost."""

from __future__ import annotations

from kairos_core import Job, Register, hookimpl
from kairos_failover.job import FailoverJob
from kairos_failover.settings import NAME, FailoverSettings


@hookimpl
def register_job(register: Register[Job]) -> None:
    register(NAME, FailoverJob, settings=FailoverSettings, section="p2p.failover", needs_root=False)
