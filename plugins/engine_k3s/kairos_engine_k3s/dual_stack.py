"""Chooses the node's IP addresses for a cluster whose pods use IPv6, and checks their MTU.

k3s exits unless `--node-ip` has an address of each family in `--cluster-cidr` (k3s-io/k3s, pkg/agent/run.go). A
configuration that all machines share cannot name these addresses, so the IPv6 one is read from the node's interface.
"""

from __future__ import annotations

from ipaddress import IPv6Address, ip_network

from kairos_core import EngineError
from kairos_sdk.service.installed_files import Disk

_IPV6_MTU = 1280  # RFC 8200, section 5
_TUNNEL_HEADERS = {"vxlan": 70, "wireguard-native": 80}  # bytes over IPv6, by flannel's backend

_GLOBAL_SCOPE = "00"
_UNSTABLE = 0x01 | 0x08 | 0x20  # linux/if_addr.h: IFA_F_TEMPORARY, IFA_F_DADFAILED, IFA_F_DEPRECATED


def families_of(networks: str) -> tuple[int, ...]:
    """Return the IP versions in a comma-separated list of networks or addresses, the primary one first."""
    return tuple(dict.fromkeys(6 if ":" in text else 4 for text in networks.split(",")))


def is_network(text: str) -> bool:
    """Return True if k3s accepts the text as a CIDR. Host bits may be set (Go, net.ParseCIDR)."""
    try:
        ip_network(text, strict=False)
    except ValueError:
        return False
    return text.partition("/")[2].isdecimal()


def stable_ipv6(disk: Disk, interface: str | None, endpoint: str | None) -> str | None:
    """Return a stable global IPv6 address of an interface, or None. Raises EngineError.

    An address with a subnet is preferred, since kube-vip adds the elastic IP without one. The columns of the kernel's
    list are address, index, prefix length, scope, flags and interface (net/ipv6/addrconf.c, if6_seq_show).
    """
    rows = map(str.split, (disk.read("/proc/net/if_inet6") or "").splitlines())
    found = sorted(
        (int(length, 16) == 128, IPv6Address(int(address, 16)))
        for address, _, length, scope, flags, name in rows
        if name == interface and scope == _GLOBAL_SCOPE and not int(flags, 16) & _UNSTABLE
    )
    return next((str(address) for _, address in found if str(address) != endpoint), None)


def check_mtu(disk: Disk, interface: str | None, backend: str) -> None:
    """Raise EngineError if flannel's tunnel on this interface would be too narrow for IPv6, so that k3s would exit."""
    mtu = disk.read(f"/sys/class/net/{interface}/mtu") if interface else None
    needed = _IPV6_MTU + _TUNNEL_HEADERS.get(backend, 0)
    if mtu and int(mtu) < needed:
        raise EngineError(
            f"--cluster-cidr has an IPv6 network, for which flannel needs an MTU of {needed}, but {interface} has "
            f"{int(mtu)}. Set p2p.vpn.mtu: {needed}. If you do not use the VPN, raise the MTU of that interface."
        )


def node_addresses(node_ip: str, ipv6: str | None, cluster_cidr: str) -> str:
    """Return the `--node-ip` value, in the IP version order of the pod CIDRs. Raises EngineError if IPv6 is missing."""
    families = families_of(cluster_cidr)
    if 6 not in families or ":" in node_ip:
        return node_ip
    if ipv6 is None:
        raise EngineError(
            "--cluster-cidr has an IPv6 network, but the node's interface has no global IPv6 address. Set "
            "p2p.vpn.ipv6: true, or remove the IPv6 networks. If you do not use the VPN, give the interface an IPv6 "
            "address. In any case, IPv6 must not be disabled in the kernel."
        )
    return ",".join(ipv6 if family == 6 else node_ip for family in families)
