"""The list of the ports that a node needs, and that no Service or host port may take."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

from kairos_core.host.lan_addresses import lan_addresses
from kairos_core.host.lan_interfaces import is_lan_interface, is_tunnel
from kairos_core.host.netlink import interface_addresses
from kairos_core.interfaces.job import ReservedPort
from kairos_core.model import API_PORT, Inbound
from kairos_sdk.firewall.rules import POD_INTERFACES
from kairos_sdk.host.files import read_or_empty

SSH_PORT = 22

_KUBERNETES = (f"{API_PORT}-{API_PORT + 1}/tcp", "10010/tcp", "10248-10250/tcp", "10256-10259/tcp")
"""The API and k3s' proxy for it; containerd's streams; the kubelet; the health checks of Kubernetes' other programs.

An engine lists only the ports that other nodes reach, and only for this node's roles.
Source: kubernetes.io, reference/networking/ports-and-protocols; docs.k3s.io, installation/requirements.
"""

_POD_PREFIXES = tuple(name.removesuffix("*") for name in POD_INTERFACES)

_SSH_PORT = re.compile(r"^\s*Port[\s=]+\"?(\d{1,5})\b", re.IGNORECASE | re.MULTILINE)
_SOCKET_PORT = re.compile(r"^\s*ListenStream\s*=\s*(?:\S*:)?(\d{1,5})\s*$", re.MULTILINE)
_SSH_ADDRESS = re.compile(r"^\s*ListenAddress[\s=]+(?:\[\S+\]|[^\s:]+):(\d{1,5})\b", re.IGNORECASE | re.MULTILINE)


def reserved_ports(of_agent: Iterable[ReservedPort], inbound: Inbound, root: Path = Path("/")) -> list[ReservedPort]:
    """Return all ports that the nodes need: SSH's, those of the agent and its jobs, and Kubernetes' own."""
    ssh = [ReservedPort(f"{number}/tcp", "SSH") for number in ssh_ports(root)]
    kubernetes = [ReservedPort(port, "Kubernetes") for port in (*_KUBERNETES, *inbound.ports, *inbound.api)]
    return list(dict.fromkeys((*ssh, *of_agent, *kubernetes)))


def node_addresses(vpn_interface: str) -> list[str]:
    """Return this node's own addresses outside the VPN: in its LANs, and in other VPNs such as Tailscale.

    A further /32 address of a LAN interface is left out, because kube-vip adds such addresses for Services.
    """
    found = [each.host for each in lan_addresses()]
    for each in interface_addresses():
        if each.interface == vpn_interface or each.own.is_link_local or each.interface.startswith(_POD_PREFIXES):
            continue
        if is_tunnel(each.interface) or (is_lan_interface(each.interface) and not each.is_lone):
            found.append(str(each.own.ip))
    return list(dict.fromkeys(found))


def purposes_of(ports: Iterable[ReservedPort]) -> dict[tuple[str, int], str]:
    """Return the purpose of each single port, by its protocol ("tcp" or "udp") and its number."""
    purposes: dict[tuple[str, int], str] = {}
    for each in ports:
        numbers, _, protocol = each.port.partition("/")
        first, _, last = numbers.partition("-")
        for number in range(int(first), int(last or first) + 1):
            purposes.setdefault((protocol, number), each.purpose)
    return purposes


def ssh_ports(root: Path) -> list[int]:
    """Return the ports in sshd's configuration, or else 22, and those of its socket unit.

    Source: sshd_config(5), systemd.socket(5).

    Sockets would not tell: the agent may start before sshd, and systemd may listen in its place.
    """
    directory = root / "etc/ssh"
    files = [directory / "sshd_config", *directory.glob("sshd_config.d/*.conf")]
    text = "\n".join(read_or_empty(file) for file in files)
    ports = [int(each) for each in _SSH_PORT.findall(text)] or [SSH_PORT]
    ports += [int(each) for each in _SSH_ADDRESS.findall(text)]
    for file in root.glob("etc/systemd/system/ssh*.socket.d/*.conf"):
        ports += [int(each) for each in _SOCKET_PORT.findall(read_or_empty(file))]
    return sorted({port for port in ports if 0 < port < 65536})
