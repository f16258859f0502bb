"""Removes what flannel's previous backend has left on a node. k3s leaves it there until a reboot.

Its routes would still attract the traffic for other nodes' pods: WireGuard has one route for all pods, and theirs are
more specific. Source: flannel-io/flannel, pkg/backend.
"""

from __future__ import annotations

import asyncio
import logging

from kairos_core import EngineError
from kairos_engine_k3s.flannel import backend_and_ranges
from kairos_engine_k3s.launch import Launch
from kairos_sdk.service.arguments import argument_value
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import run_program

_DEVICES = {"vxlan": ("flannel.1", "flannel-v6.1"), "wireguard": ("flannel-wg", "flannel-wg-v6")}

_log = logging.getLogger(__name__)


class OldBackends:
    """Cleans up once for each backend that this process sees. A worker learns of a new one only from its k3s."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._backend = ""

    async def remove(self, launch: Launch) -> None:
        """Delete the devices and routes of all backends but the one that k3s runs now."""
        if launch.has_custom_cni or argument_value(launch.effective, "flannel-conf"):  # the user's flannel may run
            return
        backend, ranges = await asyncio.to_thread(backend_and_ranges, self._disk, launch)
        if backend in ("", self._backend):
            return
        self._backend = backend
        try:
            await self._remove_devices(backend)
            interface = argument_value(launch.effective, "flannel-iface")
            if backend == "wireguard" and interface:  # vxlan replaces the routes of host-gw by itself
                for pods in ranges:
                    family = "-6" if ":" in pods else "-4"
                    await run_program("ip", family, "route", "flush", "root", pods, "dev", interface, "proto", "boot")
        except EngineError as error:
            _log.warning("cannot remove what flannel's previous backend has left: %s. Reboot to clear it", error)

    async def _remove_devices(self, backend: str) -> None:
        for device in (name for other, names in _DEVICES.items() if other != backend for name in names):
            if await asyncio.to_thread(self._disk.path(f"/sys/class/net/{device}").exists):
                _log.info("deleting %s, because flannel's backend is %s now", device, backend)
                await run_program("ip", "link", "delete", device)
