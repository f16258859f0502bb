"""Checks that the VPN address is unused on this machine, and opens the VPN's sockets."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from ipaddress import IPv4Address

from kairos_core import NetworkError, NetworkHost, VpnSettings
from kairos_net_vpn.host.device import open_udp
from kairos_net_vpn.host.lan import interface_of
from kairos_net_vpn.supervision import handover
from kairos_net_vpn.supervision.handover import RunningDataPlane
from kairos_sdk.overlay.attachment import ports_to_try


def require_free_address(settings: VpnSettings, address: IPv4Address) -> None:
    """Raise NetworkError when another interface of this machine has the address."""
    interface = interface_of(address, settings.interface)
    if interface is not None:
        raise NetworkError(
            f"the VPN address {address} is already assigned to {interface} on this machine. Remove it from that "
            "interface, or set another address in p2p.vpn.env.ADDRESS."
        )


@contextmanager
def open_sockets(
    host: NetworkHost, settings: VpnSettings, running: RunningDataPlane | None
) -> Iterator[tuple[socket.socket, socket.socket | None]]:
    """Yield the UDP and handover sockets, reusing those of a running data plane. Raises NetworkError."""
    if running is not None:
        with running.udp, running.handover_socket:
            yield running.udp, running.handover_socket
        return
    with open_udp(ports_to_try(host, settings)) as udp:
        handover_socket = handover.open_socket(host.state_directory, settings.interface)
        with handover_socket or nullcontext():
            yield udp, handover_socket
