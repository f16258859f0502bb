"""Makes the agents work as on a kernel without CONFIG_INET_DIAG_DESTROY. All machines of a lab share one kernel."""

from __future__ import annotations

from kairos_testing.lab import LabError, Machine

_DIRECTORY = "/etc/kairos/without-closing"

_REFUSAL = """
import errno
from kairos_sdk.host import connections

def refuse(*_):
    raise OSError(errno.EOPNOTSUPP, "Operation not supported")

connections._destroy = refuse
"""


def refuse_closing(machine: Machine) -> None:
    """Give each request to close a connection the error of such a kernel. Call this before `kairos install`."""
    machine.path(_DIRECTORY).mkdir(parents=True)
    machine.path(f"{_DIRECTORY}/sitecustomize.py").write_text(_REFUSAL)
    machine.path("/etc/kairos/agent.env").write_text(f'PYTHONPATH="{_DIRECTORY}"\n')


async def require_refusal(machine: Machine) -> None:
    """Raise LabError unless the machine's agent has noticed that it cannot close connections."""
    doctor = await machine.run("kairos", "doctor", "--json", check=False, timeout=120)
    if "cannot-close-connections" not in doctor.stdout:
        raise LabError(f"the doctor of {machine.name} does not say that its kernel cannot close connections")
