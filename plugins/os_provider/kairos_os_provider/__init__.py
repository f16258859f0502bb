"""The plugin for Kairos OS images: the program `agent-provider-kairos`, and a job that runs cloud-config stages."""

from kairos_core import Job, Register, hookimpl
from kairos_os_provider.stages import RoleStages


@hookimpl
def register_job(register: Register[Job]) -> None:
    """Register the job "os_stages". It does nothing unless `agent-provider-kairos` installed the agent."""
    register("os_stages", RoleStages)
