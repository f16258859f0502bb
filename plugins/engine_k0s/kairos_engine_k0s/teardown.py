"""Removes k0s' containers, data and firewall chains from this machine.

`k0s reset` leaves the chains until a reboot. Source: pkg/cleanup of k0sproject/k0s; docs.k0sproject.io, reset.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from pathlib import Path

from kairos_core import EngineError
from kairos_engine_k0s.binary import reset
from kairos_engine_k0s.launch import HOME
from kairos_sdk.errors import OperationError
from kairos_sdk.firewall.iptables_programs import delete_chains
from kairos_sdk.service.installed_files import Disk

CHAINS = ("KUBE-", "CNI-")
"""The prefixes of the iptables chains that are deleted. They would keep sending this machine's ports to pods."""

_IPTABLES = f"{HOME.state}/iptables"
"""A copy of k0s' iptables, for a host without its own. It exists until the chains are deleted."""

_log = logging.getLogger(__name__)


async def tear_down(disk: Disk, program: str | None, data_directory: str) -> None:
    """Remove what a stopped k0s has left. Raises EngineError."""
    data = disk.path(data_directory)
    iptables = disk.path(_IPTABLES)
    # kube-proxy would write its chains again until the reset stops it, and the reset deletes k0s' iptables too.
    await asyncio.to_thread(_copy_iptables, data, iptables)
    await _reset(program, data)
    if disk.root == Path("/") and iptables.exists():
        try:
            await asyncio.to_thread(delete_chains, CHAINS, [iptables])
        except OperationError as error:
            _log.warning("cannot delete the firewall rules of Kubernetes: %s. Reboot to clear them", error)
    await asyncio.to_thread(shutil.rmtree, iptables, ignore_errors=True)


def _copy_iptables(data: Path, target: Path) -> None:
    if not (data / "bin/kubelet").exists():  # k0s has run no pods here, so any chains are another program's
        return
    try:
        target.mkdir(parents=True, exist_ok=True)
        for program in data.glob("bin/*tables*"):
            (target / program.name).unlink(missing_ok=True)
            shutil.copy(program, target, follow_symlinks=False)
    except OSError as error:  # a full disk must not prevent the removal
        _log.warning("cannot copy k0s' iptables: %s. Reboot to clear the firewall rules of Kubernetes", error)


async def _reset(program: str | None, data: Path) -> None:
    """Run `k0s reset`. That command also tries to uninstall k0s' own system service, which may not exist."""
    if not await asyncio.to_thread(_has_files, data):
        return
    if program is None:
        raise EngineError(
            f"the k0s binary is missing, and is needed to clean up {data}. Put k0s back into /usr/local/bin; or "
            "delete that directory after a reboot, when nothing is mounted in it."
        )
    try:
        await reset(program, str(data))
    except EngineError as error:
        if await asyncio.to_thread(_has_files, data):
            raise
        _log.warning("k0s has removed its data, but reported an error: %s", error)


def _has_files(data: Path) -> bool:
    """A reset only empties the data directory if it is a disk of its own."""
    return any(data.glob("*"))
