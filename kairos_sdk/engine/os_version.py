"""Returns to the Kubernetes in an image of the Kairos OS, after `kairos upgrade kubernetes` has hidden it."""

from __future__ import annotations

from kairos_core.errors import EngineError
from kairos_core.interfaces.upgrade import Upgrader
from kairos_core.model import Command, Finding, Remedy, Severity
from kairos_core.version import release_order
from kairos_sdk.datastore.operations import finish_in_thread
from kairos_sdk.engine.binary_upgrader import BinaryUpgrader
from kairos_sdk.engine.etcd_versions import etcd_step_problem


async def examine_os_version(upgrader: Upgrader | None) -> list[Finding]:
    """Return a finding if the OS image has a newer version than the one that runs. Raises EngineError."""
    if not isinstance(upgrader, BinaryUpgrader) or not (hidden := await upgrader.hidden_os_version()):
        return []
    installed = await upgrader.installed() or ""
    if _numbers(hidden) <= _numbers(installed):
        return []
    message = f"the OS image has {upgrader.engine} {hidden}, but {installed} from an earlier upgrade runs instead"
    command = Command("sudo /usr/local/bin/kairos engine use-os-version")
    remedy = Remedy("on one machine at a time, masters first, run: ", command)
    return [Finding("versions", Severity.WRONG, message, remedy, code="os-version-hidden")]


async def use_os_version(upgrader: Upgrader | None) -> None:
    """Delete the binaries that hide those of the OS image. The agent must then restart. Raises EngineError."""
    if not isinstance(upgrader, BinaryUpgrader) or not (hidden := await upgrader.hidden_os_version()):
        if upgrader and upgrader.is_from_os_image():
            return
        raise EngineError("no upgrade has replaced the Kubernetes of a Kairos OS image here, so nothing was changed.")
    installed = await upgrader.installed() or hidden
    if problem := _step_problem(upgrader, installed, hidden):
        raise EngineError(f"cannot change from {installed} to the OS image's {hidden}: {problem}.")
    if program := upgrader.os_program():
        await upgrader.check_settings(hidden, program)
    await finish_in_thread(upgrader.remove)


def _step_problem(upgrader: Upgrader, installed: str, wanted: str) -> str:
    old = _numbers(installed)
    new = _numbers(wanted)
    if new < old:
        return "an older version may not open the data. Upgrade the OS first"
    if new[1] > old[1] + 1:
        return f"that would skip 1.{old[1] + 1}. Install that version first, with kairos upgrade kubernetes"
    if upgrader.has_etcd() and (problem := etcd_step_problem(upgrader.etcd_versions, installed, wanted)):
        return problem
    return upgrader.minor_upgrade_problem(installed) if new[1] > old[1] else ""


def _numbers(version: str) -> tuple[int, ...]:
    return release_order(version) or (0, 0)
