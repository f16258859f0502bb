"""A hosting provider in a lab: rented servers and home routers whose addresses are global to `ipaddress`.

    hosting = await Hosting.start(lab)
    server = await hosting.add_server("server")             # a public /32, and an IPv6 /64
    cheap = await hosting.add_server("cheap", ipv4=False)
    laptop = await (await hosting.add_lan()).add("laptop")  # behind NAT

The addresses exist only in the lab's namespaces. The provider's router has no uplink, and drops all other packets.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import count

from kairos_testing.lab.internet import Lan, add_cable, add_unplugged, run_all, start_router
from kairos_testing.lab.lab import Lab
from kairos_testing.lab.machine import Machine
from kairos_testing.lab.site import Router

IPV4_RANGE = "192.88.99.0/24"  # the relays of 6to4, retired by RFC 7526
IPV6_RANGE = "3ffe::/16"  # the 6bone, retired by RFC 3701

GATEWAY = "172.31.1.1"
"""The servers' IPv4 gateway. A /32 has no neighbors, so they reach it through a route of its own."""

PRIVATE_PREFIX = "10.0.0"


@dataclass(frozen=True, slots=True)
class PublicAddresses:
    """The addresses of one port of the provider's router. That of a missing IP version is ""."""

    number: int
    ipv4: str
    ipv6: str

    @property
    def port(self) -> str:
        """The device on the provider's router."""
        return f"port-{self.number}"

    @property
    def ipv6_range(self) -> str:
        """The first 48 bits of the IPv6 addresses that are routed to this port."""
        return f"3ffe:{self.number}:0"


class Hosting:
    """Connects servers and LANs. Create it with `start`. All methods raise LabError."""

    def __init__(self, lab: Lab, backbone: Machine) -> None:
        self.lab = lab
        self.backbone = backbone
        self._numbers = count(11)
        self._private_hosts = count(2)
        self._switch: Machine | None = None

    @classmethod
    async def start(cls, lab: Lab) -> Hosting:
        """Start the provider's router."""
        backbone = await add_unplugged(lab, "provider")
        await run_all(
            backbone,
            "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1",
            f"ip address add {GATEWAY}/32 dev lo",
            "ip route add blackhole default",
            "ip -6 route add blackhole default",
        )
        return cls(lab, backbone)

    async def add_server(self, name: str, *, ipv4: bool = True, ipv6: bool = True) -> Machine:
        """Start a machine without a firewall. Its `ipv4` and `ipv6` are public addresses, or "" if left out."""
        machine = await self.lab.add(name)
        await self.move(machine, ipv4=ipv4, ipv6=ipv6)
        return machine

    async def move(self, machine: Machine, *, ipv4: bool = True, ipv6: bool = True) -> PublicAddresses:
        """Take a machine out of the lab's LAN, and make it a server. It stays one after a power cut."""
        addresses = self._allocate(ipv4=ipv4, ipv6=ipv6)

        async def rewire(booting: Machine) -> None:
            await booting.run("ip", "link", "delete", "eth0")
            await self._wire(booting, "eth0", addresses, ("default", "default"))

        await rewire(machine)
        machine.before_init.append(rewire)
        machine.ipv4 = addresses.ipv4
        machine.ipv6 = addresses.ipv6
        return addresses

    async def add_public_device(self, machine: Machine, device: str = "eth1") -> PublicAddresses:
        """Give a machine public addresses too, until a power cut. It keeps its LAN and its default routes."""
        addresses = self._allocate(ipv4=True, ipv6=True)
        await self._wire(machine, device, addresses, (IPV4_RANGE, IPV6_RANGE))
        return addresses

    async def add_private_device(self, machine: Machine, device: str = "eth1", *, mtu: int = 1500) -> str:
        """Connect a server to the provider's private network until a power cut, and return its address there."""
        if self._switch is None:
            self._switch = await add_unplugged(self.lab, "private-network")
            await run_all(self._switch, "ip link add inside type bridge mcast_snooping 0", "ip link set inside up")
        host = next(self._private_hosts)
        address = f"{PRIVATE_PREFIX}.{host}"
        await add_cable(self._switch, f"port-{host}", machine, device)
        await run_all(self._switch, f"ip link set port-{host} mtu {mtu} master inside up")
        await run_all(machine, f"ip link set {device} mtu {mtu} up", f"ip address add {address}/24 dev {device}")
        return address

    async def add_lan(self, kind: Router = Router.USUAL, *, lan: str = "192.168.1", ipv6: bool = False) -> Lan:
        """Start a router. `lan` has the first three bytes of its subnet. With `ipv6`, machines get global addresses."""
        router = await self.lab.add(f"router-{len(self.lab.machines)}")
        addresses = await self.move(router)
        await start_router(router, kind, addresses.number, lan, addresses.ipv6_range)
        return Lan(self.lab, router, lan, addresses.ipv6_range if ipv6 else "")

    def _allocate(self, *, ipv4: bool, ipv6: bool) -> PublicAddresses:
        number = next(self._numbers)
        return PublicAddresses(number, f"192.88.99.{number}" if ipv4 else "", f"3ffe:{number}::1" if ipv6 else "")

    async def _wire(self, machine: Machine, device: str, addresses: PublicAddresses, routes: tuple[str, str]) -> None:
        """Connect a new device to the provider. `routes` has the IPv4 and the IPv6 destinations that it leads to."""
        port = addresses.port
        # The kernel takes a while to remove the port of a machine that has lost power.
        await self.backbone.run("ip", "link", "delete", port, check=False)
        await add_cable(self.backbone, port, machine, device)
        provider = [f"ip link set {port} up"]
        server = [f"ip link set {device} up"]
        if addresses.ipv4:
            provider.append(f"ip route add {addresses.ipv4} dev {port}")
            server += [
                f"ip address add {addresses.ipv4}/32 dev {device}",
                f"ip route add {GATEWAY} dev {device}",
                f"ip route add {routes[0]} via {GATEWAY} dev {device}",
            ]
        if addresses.ipv6:
            provider += [
                f"ip address add fe80::1/64 dev {port} nodad",
                f"ip route add {addresses.ipv6_range}::/48 via fe80::2 dev {port}",
            ]
            server += [
                f"ip address add fe80::2/64 dev {device} nodad",
                f"ip address add {addresses.ipv6}/64 dev {device} nodad",
                f"ip -6 route add {routes[1]} via fe80::1 dev {device}",
            ]
        await run_all(self.backbone, *provider)
        await run_all(machine, *server)
