"""Checks the directories of Kairos and Kubernetes, with the step `inspect_directories`. Each problem has its fix."""

from collections.abc import Iterator

from kairos_app.install.machine_steps import StepResult, run_here
from kairos_core.errors import ServiceError
from kairos_core.model import Finding, Severity
from kairos_sdk.engine.distributions import K3S
from kairos_sdk.host.kairos_os import is_kairos_os


def examine_directories(engine: str) -> list[Finding]:
    """Return the problems of this machine as notes: the user may have chosen other directories than the usual ones."""
    if is_kairos_os():  # it restores its directories at each boot
        return []
    try:
        found = StepResult(run_here("inspect_directories"))
        problems = [*noexec_problems(found, engine), *persistence_problems(found, engine)]
    except ServiceError as error:
        problems = [f"cannot check the directories of this machine: {error}"]
    return [Finding("directories", Severity.NOTE, each, code="directory-unfit") for each in problems]


def noexec_problems(found: StepResult, engine: str) -> Iterator[str]:
    """Yield a problem for each file system from which Kairos or Kubernetes could not run their programs."""
    programs = ("/opt/kairos", "/usr/local/bin", *(["/var/lib/rancher"] if engine == K3S.engine else []))
    for mount in dict.fromkeys(filter(None, (found.get(f"noexec.{directory}") for directory in programs))):
        yield (
            f"{mount} is mounted noexec, and programs must run from there. Remove that option from /etc/fstab, and "
            f"run as root: mount -o remount,bind,exec {mount}"
        )


def persistence_problems(found: StepResult, engine: str) -> Iterator[str]:
    """Yield a problem if a reboot would erase files of Kairos or Kubernetes."""
    if lost := found.all("in-memory.kairos") + found.all(f"in-memory.{engine}"):
        yield (
            f"the machine keeps {', '.join(lost)} in memory, so the node would not survive a reboot. Mount a disk "
            "there, or turn off the overlay file system."
        )
