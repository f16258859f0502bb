"""Imitates flannel on a k3s node: a VXLAN device, routes to other nodes' pods, and one pod behind a Linux bridge.

For a fake k3s that runs as root in a network namespace, with `KAIROS_STAND_IN_FLANNEL` set. Sources:
flannel-io/flannel pkg/backend/vxlan and Documentation/backends.md; k3s-io/k3s pkg/agent/flannel; the bridge plugin of
containernetworking/plugins. Unlike in Kubernetes, the network of a node's pods follows from the node's address, and so
the route to its pods does too.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.log import log

ASKED_FOR = "KAIROS_STAND_IN_FLANNEL"
RANGE = IPv4Network("10.42.0.0/16")
TUNNEL = "flannel.1"
BRIDGE = "cni0"
POD = "pod"
VXLAN_OVERHEAD = 50
"""Bytes that VXLAN adds to a packet."""


@dataclass(frozen=True, slots=True)
class Node:
    """A node, identified by its address. `share` is its pod subnet."""

    address: str

    @property
    def share(self) -> IPv4Network:
        return IPv4Network((int(RANGE.network_address) + (IPv4Address(self.address).packed[3] << 8), 24))

    @property
    def tunnel(self) -> str:
        """The address of the node's VXLAN device, which is the first address of its pod subnet."""
        return str(self.share.network_address)

    @property
    def mac(self) -> str:
        return "02:" + IPv4Address(self.address).packed.hex(":") + ":01"

    def pod(self, number: int = 0) -> str:
        """Return the address of one of the node's pods. Pod 0 gets the first address after the pod gateway."""
        return str(self.share[2 + number])


def tunnel_commands(node: Node, interface: str, mtu: int) -> Iterator[str]:
    """Yield the commands that create the VXLAN device on an interface with this MTU."""
    vxlan = f"id 1 dev {interface} local {node.address} dstport 8472 nolearning"
    yield f"ip link add {TUNNEL} address {node.mac} mtu {mtu - VXLAN_OVERHEAD} type vxlan {vxlan}"
    yield f"ip address add {node.tunnel}/32 dev {TUNNEL}"
    yield f"ip link set {TUNNEL} up"


def way_commands(other: Node) -> Iterator[str]:
    """Yield the commands that add the route to another node's pods."""
    yield f"ip neighbour replace {other.tunnel} lladdr {other.mac} dev {TUNNEL} nud permanent"
    yield f"bridge fdb replace {other.mac} dev {TUNNEL} dst {other.address}"
    yield f"ip route replace {other.share} via {other.tunnel} dev {TUNNEL} onlink"


def bridge_commands(node: Node, mtu: int) -> Iterator[str]:
    """Yield the commands that create the pod bridge, with the node as gateway."""
    yield f"ip link add {BRIDGE} mtu {mtu - VXLAN_OVERHEAD} type bridge"
    yield f"ip address add {node.share[1]}/{node.share.prefixlen} dev {BRIDGE}"
    yield f"ip link set {BRIDGE} up"
    yield "echo 1 >/proc/sys/net/ipv4/ip_forward"


def pod_commands(node: Node, mtu: int, namespace: str = POD, addresses: Iterable[str] = ()) -> Iterator[str]:
    """Yield the commands that connect an existing network namespace to the Linux bridge as a pod."""
    port = f"veth{namespace}"[:15]
    cable = f"mtu {mtu - VXLAN_OVERHEAD} type veth peer name eth0 mtu {mtu - VXLAN_OVERHEAD} netns {namespace}"
    yield f"ip link add {port} {cable}"
    yield f"ip link set {port} master {BRIDGE} up"
    for address in addresses or (node.pod(),):
        yield f"ip -n {namespace} address add {address}/{node.share.prefixlen} dev eth0"
    yield f"ip -n {namespace} link set lo up"
    yield f"ip -n {namespace} link set eth0 up"
    yield f"ip -n {namespace} route add default via {node.share[1]}"


@dataclass
class Flannel:
    """The flannel network of one fake k3s process. Deleted devices are recreated only when k3s restarts."""

    node: Node
    interface: str
    file: Path
    _known: set[str] = field(default_factory=set)

    @classmethod
    def asked_for(cls, options: Options, environment: Mapping[str, str], root: Path, address: str) -> Flannel | None:
        """Create the fake flannel network if an environment variable enables it and the k3s flags allow it."""
        interface = options.value("flannel-iface")
        backend = options.value("flannel-backend", "vxlan")
        if not environment.get(ASKED_FOR) or not interface or backend != "vxlan":
            return None
        return cls(Node(address), interface, root / "run/flannel/subnet.env")

    def start(self) -> None:
        """Recreate the VXLAN device. Create the Linux bridge and the pod only if missing, since pods outlive k3s."""
        mtu = int(Path("/sys/class/net", self.interface, "mtu").read_text())
        _run([f"ip link delete {TUNNEL} 2>/dev/null || true", *tunnel_commands(self.node, self.interface, mtu)])
        if not Path("/sys/class/net", BRIDGE).exists():
            _run([f"ip netns add {POD}", *bridge_commands(self.node, mtu), *pod_commands(self.node, mtu)])
        self.file.parent.mkdir(parents=True, exist_ok=True)
        said = {"NETWORK": RANGE, "SUBNET": f"{self.node.share[1]}/{self.node.share.prefixlen}"}
        said |= {"MTU": mtu - VXLAN_OVERHEAD, "IPMASQ": "true"}
        draft = self.file.with_name(".subnet.env")
        draft.write_text("".join(f"FLANNEL_{name}={value}\n" for name, value in said.items()))
        draft.replace(self.file)

    def follow(self, addresses: Iterable[str]) -> None:
        """Add routes to the pods of new nodes."""
        for address in set(addresses) - self._known - {self.node.address}:
            self._known.add(address)
            _run(way_commands(Node(address)))


def _run(commands: Iterable[str]) -> None:
    done = subprocess.run(["sh", "-ec", "\n".join(commands)], capture_output=True, text=True, check=False, timeout=30)
    if done.returncode:
        log("error", f"flannel: {done.stderr.strip()}")
