"""Defines which network interfaces count as LAN interfaces. No I/O.

The name decides, because it shows which software created the interface. The kind does not: a container's `eth0` is a
veth.
"""

from __future__ import annotations

import re

_NOT_LAN = re.compile(
    r"""
    lo | dummy.* | ifb.*                                     # the machine itself
    | docker.* | br-[0-9a-f]{12} | veth.* | podman.*         # containers (br- and an id: a Docker network)
    | cni.* | flannel.* | cilium.* | lxc.* | cali.* | kube-.* | nodelocaldns  # Kubernetes
    | virbr.* | vnet.* | lxdbr.*                             # virtual machines
    | kairos.* | edgevpn.* | tun.* | tap.* | wg.* | tailscale.* | zt.* | ppp.*  # our own tunnel, and others
    | sit.* | gre.* | gretap.* | erspan.* | ip6tnl.* | ip6gre.* | ip_vti.* | ip6_vti.* | vxlan.*
    """,
    re.VERBOSE,
)


def is_lan_interface(name: str) -> bool:
    """Return True if an interface with this name may connect to the local network.

    False for loopback, tunnels, and interfaces of containers, Kubernetes and virtual machines (`docker0`, `veth1a2b`,
    `cni0`, `flannel.1`, `kairos0`). Such interfaces are not recognized if they have custom names.
    """
    return _NOT_LAN.fullmatch(name) is None
