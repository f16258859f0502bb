"""Finds the tunnel ports that the firewall must leave open for a pod network that the user has installed.

Some VXLAN devices name the interface that carries them. Other tunnels usually connect the nodes' internal IPs, which
are in the VPN, but the kernel cannot confirm that. If a machine's firewall has never closed these ports, those that
are in use stay open until the user closes them.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from kairos_core.host.vxlan import vxlan_devices
from kairos_core.model import Command, Finding, Remedy, Severity
from kairos_core.system.files import is_present
from kairos_sdk.firewall.port_filter import MARKER
from kairos_sdk.firewall.rules import TUNNEL_PORTS
from kairos_sdk.host.files import read_or_empty, write_file
from kairos_sdk.host.listening_ports import bound_udp_ports

KEPT_OPEN = "firewall-open-ports"
"""A file in the state directory, with the tunnel ports that were in use when the firewall first covered them."""

_CHECK = "open tunnel"


class OpenTunnels:
    """The exceptions of one node's firewall. `vpn` is the VPN's interface."""

    def __init__(self, state: Path, vpn: str) -> None:
        self._file = state / KEPT_OPEN
        self._had_firewall = is_present(state / MARKER)
        self._vpn = vpn
        self.outside: dict[int, str] = {}  # the interface that carries each port's tunnel
        self._kept: set[int] = set()

    def find(self) -> tuple[int, ...]:
        """Update `outside`, and return the ports to leave open on all interfaces. Raises OSError."""
        known = [each for each in vxlan_devices() if each.port in TUNNEL_PORTS and each.underlay]
        self.outside = {each.port: each.underlay for each in known if each.underlay != self._vpn}
        if is_present(self._file):
            listed = read_or_empty(self._file).split()
            self._kept = {port for port in TUNNEL_PORTS if str(port) in listed}
        else:
            in_use = bound_udp_ports() if self._had_firewall else set()
            self._kept = in_use.intersection(TUNNEL_PORTS) - {each.port for each in known}
            with suppress(OSError):  # the firewall must load on a full disk too
                write_file(self._file, "".join(f"{port}\n" for port in sorted(self._kept)).encode())
        return tuple(sorted(self._kept))

    def examine(self) -> Iterator[Finding]:
        """Yield a note for each port that the last `find` has left open."""
        for port, interface in sorted(self.outside.items()):
            message = f"a VXLAN tunnel uses {interface}, so the VPN does not encrypt it, and {port}/udp is open there"
            advice = f"let your CNI plugin use the interface {self._vpn}"
            yield Finding(_CHECK, Severity.NOTE, message, advice, code="tunnel-outside-vpn", subject=f"{port}/udp")
        for port in sorted(self._kept - self.outside.keys()):
            message = f"{port}/udp stays open outside the VPN, because it was in use before Kairos was upgraded"
            command = Command(f"sed -i /{port}/d {shlex.quote(str(self._file))}")
            remedy = Remedy("if your CNI plugin connects the nodes' VPN addresses, run as root: ", command)
            yield Finding(_CHECK, Severity.NOTE, message, remedy, code="tunnel-port-open", subject=f"{port}/udp")
