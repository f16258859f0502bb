"""Runs Kubernetes over an overlay that another program keeps up, such as nebula1, tailscale0 or wg0."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, closing

from kairos_core import (
    Attachment,
    Finding,
    Network,
    NetworkError,
    NetworkHost,
    Register,
    Settings,
    Severity,
    hookimpl,
    netlink,
    setting,
)

CHECK_INTERVAL = 30.0
"""Seconds between two checks of the interface while the kernel reports no change."""

REMEDY = "Start the overlay's program, or correct p2p.overlay.interface"


class InterfaceSettings(Settings):
    """The section `p2p.overlay`."""

    interface: str = setting(default="tailscale0", pattern=r"^[\w.-]{1,15}$", description="The overlay's interface.")


class InterfaceNetwork(Network):
    """Gives Kubernetes the IPv4 address of an interface, and never changes that interface."""

    def __init__(self, settings: InterfaceSettings | None = None) -> None:
        self._name = (settings or InterfaceSettings()).interface
        self._problem = f"the interface {self._name} is missing or down, or has no IPv4 address"

    @asynccontextmanager
    async def attach(self, host: NetworkHost) -> AsyncIterator[Attachment]:
        attachment = self._read()
        if attachment is None:
            raise NetworkError(f"{self._problem}. {REMEDY}")
        watcher = asyncio.create_task(self._renew_after_change(host, attachment))
        try:
            yield attachment
        finally:
            watcher.cancel()
            await asyncio.wait([watcher])

    def preview(self) -> Attachment:
        return self._read() or Attachment(self._name, f"<the address of {self._name}>")

    def examine(self) -> Sequence[Finding]:
        if self._read() is None:
            return [Finding("overlay", Severity.WRONG, self._problem, REMEDY, code="overlay-down")]
        return []

    def state(self) -> Mapping[str, str]:
        return {"interface": self._name}

    def _read(self) -> Attachment | None:
        interface = netlink.find_interface(self._name)
        if interface is None or not interface.is_up:
            return None
        for address in interface.addresses:
            if address.own.version == 4:
                # A restarted overlay has a new index. Kubernetes must then restart too, to get its routes back.
                return Attachment(self._name, str(address.own.ip), made=str(interface.index))
        return None

    async def _renew_after_change(self, host: NetworkHost, attachment: Attachment) -> None:
        with closing(netlink.Monitor(links=True)) as monitor:
            while self._read() in (attachment, None):  # while the overlay is down, there is nothing to move to
                await monitor.wait(CHECK_INTERVAL)
        host.renew()


@hookimpl
def register_network(register: Register[Network]) -> None:
    """Register the network `interface`. The feature makes it take the place of Kairos' VPN."""
    register("interface", InterfaceNetwork, settings=InterfaceSettings, section="p2p.overlay", feature="overlay")
