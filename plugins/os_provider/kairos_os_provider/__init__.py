"""The provider for images of the Kairos OS: the program `agent-provider-kairos`, and a job for the role stages."""

from kairos_core import Job, Register, hookimpl
from kairos_os_provider.stages import RoleStages


@hookimpl
def register_job(register: Register[Job]) -> None:
    """Register the job "os_stages". It does nothing unless `agent-provider-kairos` installed the agent."""
    register("os_stages", RoleStages)
