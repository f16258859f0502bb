"""A small internet in a lab: a DHT, routers with public addresses that can change, and LANs behind them.

    internet = await Internet.start(lab)
    home = await internet.add_site()
    machine = await home.add("node-1")
    await home.redial()                     # the router gets a new public address

It has no uplink. Agents need only a token here, and keep all their defaults (see `dht`).
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterable
from itertools import count

from kairos_testing.lab import dht, lines
from kairos_testing.lab.lab import Lab
from kairos_testing.lab.lines import DSL, Line, Modem, shared_modems
from kairos_testing.lab.machine import Machine
from kairos_testing.lab.namespaces import must_run
from kairos_testing.lab.site import Router, router_rules

DELAY = 0.015
"""Seconds that a packet takes between two public machines. A site's line replaces one half of that."""

_MODEMS = "/run/modems"

_IPV6_FIREWALL = """
table ip6 router {
    chain forward { type filter hook forward priority 0; iifname eth0 ct state new drop; }
}
"""


class Internet:
    """Connects sites and public machines. Create it with `start`. All methods raise LabError."""

    def __init__(self, lab: Lab, backbone: Machine) -> None:
        self.lab = lab
        self.backbone = backbone
        self._numbers = count(1)
        self._modems = shared_modems(backbone.path(_MODEMS))

    @classmethod
    async def start(cls, lab: Lab) -> Internet:
        """Start the backbone router and the DHT."""
        backbone = await add_unplugged(lab, "internet")
        await backbone.start(sys.executable, "-m", lines.__name__, "slow", _MODEMS, str(DELAY / 2), log="delay")
        await run_all(
            backbone,
            "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.ipv4.conf.all.rp_filter=0",
            "ip route add blackhole default",
            "ip -6 route add blackhole default",
            "until ip link set slow txqueuelen 10000 up 2>/dev/null; do sleep 0.1; done",
            "sysctl -qw net.ipv4.conf.slow.rp_filter=0",
            "ip route add default dev slow table 100",
            "ip -6 route add default dev slow table 100",
        )
        internet = cls(lab, backbone)
        machine = await internet.add_public("dht")
        await run_all(
            backbone,
            f"ip route add {dht.IPV4_RANGE} via {machine.ipv4}",
            f"ip route add {dht.IPV6_RANGE} via {machine.ipv6}",
        )
        await dht.serve_dht(machine)
        dht.use_dht(lab)
        return internet

    async def add_public(self, name: str) -> Machine:
        """Start a machine whose `ipv4` and `ipv6` are public addresses, without a firewall."""
        return await self._add_public(name, next(self._numbers))

    async def add_site(
        self,
        kind: Router = Router.USUAL,
        *,
        lan: str = "192.168.1",
        ipv6: bool = False,
        behind: Site | None = None,
        line: Line = DSL,
    ) -> Site:
        """Start a router. `lan` has the first three bytes of its subnet. `behind` is a carrier's NAT in front of it.

        A site behind a carrier's NAT shares the carrier's line, and ignores `line`.
        """
        number = next(self._numbers)
        name = f"router-{number}"
        router = await behind.add(name) if behind else await self._add_public(name, number)
        await start_router(router, kind, number, lan, f"2001:db8:{number}")
        self._modems[number].use(line)
        modem = behind.modem if behind else self._modems[number]
        return Site(self.lab, router, lan, f"2001:db8:{number}" if ipv6 else "", modem=modem)

    async def add_mobile_site(self, *, line: Line = DSL) -> Site:
        """Start a 4G router behind a carrier's symmetric NAT. `line=MOBILE` adds the rate and the loss of 4G."""
        return await self.add_site(behind=await self.add_site(Router.SYMMETRIC, lan="100.64.0", line=line))

    async def _add_public(self, name: str, number: int) -> Machine:
        machine = await add_unplugged(self.lab, name)
        machine.ipv4 = f"198.19.{number}.2"
        machine.ipv6 = f"2001:db8:{number}::2"
        port = f"port-{number}"
        await add_cable(self.backbone, port, machine, "eth0")
        await run_all(
            self.backbone,
            f"ip link set {port} up",
            f"ip address add 198.19.{number}.1/24 dev {port}",
            f"ip address add 2001:db8:{number}::1/64 dev {port} nodad",
            f"ip route add 2001:db8:{number}::/48 via {machine.ipv6}",
            f"ip rule add iif {port} lookup 100",
            f"ip -6 rule add iif {port} lookup 100",
        )
        await run_all(
            machine,
            "ip link set eth0 up",
            f"ip address add {machine.ipv4}/24 dev eth0",
            f"ip address add {machine.ipv6}/64 dev eth0 nodad",
            f"ip route add default via 198.19.{number}.1",
            f"ip route add default via 2001:db8:{number}::1",
        )
        return machine


class Lan:
    """A router and its LAN. `router.ipv4` is its current external address. All methods raise LabError."""

    def __init__(self, lab: Lab, router: Machine, lan: str, ipv6_range: str) -> None:
        self.router = router
        self._lab = lab
        self._lan = lan
        self._ipv6_range = ipv6_range  # the first 48 bits; "" without IPv6
        self._ipv6_subnet = 1
        self._plugged: dict[int, tuple[Machine, str]] = {}  # by the last byte of the address

    async def add(self, name: str) -> Machine:
        """Start a machine in this LAN."""
        machine = await add_unplugged(self._lab, name)
        await self.plug(machine)
        return machine

    async def plug(self, machine: Machine, device: str = "eth0", *, metric: int = 100) -> None:
        """Connect a machine's device to this LAN, in place of its present network. Repeat it after a power cut."""
        host = len(self._plugged) + 2
        self._plugged[host] = (machine, device)
        address = f"{self._lan}.{host}"
        await machine.run("ip", "link", "delete", device, check=False)
        await add_cable(self.router, f"port-{host}", machine, device)
        await run_all(self.router, f"ip link set port-{host} master inside up")
        await run_all(
            machine,
            f"ip link set {device} up",
            f"ip address add {address}/24 brd + dev {device} metric {metric}",
            f"ip route add default via {self._lan}.1 dev {device} metric {metric}",
        )
        if self._ipv6_range:
            await self._assign_ipv6(host)
            await run_all(machine, f"ip route add default via fe80::1 dev {device} metric {metric}")
        if device == "eth0":
            machine.ipv4 = address

    async def forward(self, address: str, ports: Iterable[int]) -> None:
        """Forward UDP ports of the router to the same ports of an address in its LAN."""
        for port in ports:
            await self.router.run(
                "nft", f"add rule ip router forwarded iifname eth0 udp dport {port} dnat to {address}"
            )

    async def change_ipv6_prefix(self) -> None:
        """Replace the IPv6 addresses of all machines with ones from a new prefix."""
        self._ipv6_subnet += 1
        await asyncio.gather(*map(self._assign_ipv6, self._plugged))

    async def _assign_ipv6(self, host: int) -> None:
        machine, device = self._plugged[host]
        machine.ipv6 = f"{self._ipv6_range}:{self._ipv6_subnet}::{host}"
        await run_all(
            machine,
            f"ip -6 address flush dev {device} scope global",
            f"ip address add {machine.ipv6}/64 dev {device} nodad",
        )


class Site(Lan):
    """A LAN with a line to the `Internet`, which can fail."""

    def __init__(self, lab: Lab, router: Machine, lan: str, ipv6_range: str, *, modem: Modem | None = None) -> None:
        super().__init__(lab, router, lan, ipv6_range)
        self.modem = modem or Modem()

    async def disconnect(self) -> None:
        """Take the router's external IPv4 address away. It also forgets its NAT mappings."""
        await run_all(self.router, "ip -4 address flush dev eth0")

    async def connect(self, *, new_address: bool = False) -> None:
        """Undo `disconnect`."""
        subnet, _, host = self.router.ipv4.rpartition(".")
        if new_address:
            self.router.ipv4 = f"{subnet}.{int(host) + 1}"
        await run_all(
            self.router, f"ip address add {self.router.ipv4}/24 dev eth0", f"ip route add default via {subnet}.1"
        )

    async def redial(self, *, pause: float = 3.0, new_address: bool = True) -> None:
        """Disconnect the router for some seconds, as many providers do every night."""
        await self.disconnect()
        await asyncio.sleep(pause)
        await self.connect(new_address=new_address)

    async def outage(self, seconds: float) -> None:
        """Drop all packets on the site's line for some seconds. The router keeps its address."""
        self.modem.cut()
        try:
            await asyncio.sleep(seconds)
        finally:
            self.modem.restore()


async def start_router(router: Machine, kind: Router, number: int, lan: str, ipv6_range: str) -> None:
    """Give a machine a LAN, with NAT for IPv4 and a stateful firewall for IPv6. `ipv6_range` has the first 48 bits."""
    router.path("/run/router.nft").write_text(router_rules(kind, f"{lan}.2") + _IPV6_FIREWALL)
    await run_all(
        router,
        "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1",
        f"ip link add inside address 02:00:00:00:00:{number:02x} type bridge mcast_snooping 0",
        "ip link set inside up",
        f"ip address add {lan}.1/24 dev inside",
        "ip address add fe80::1/64 dev inside nodad",
        f"ip route add {ipv6_range}::/48 dev inside",
        "nft -f /run/router.nft",
    )


async def add_unplugged(lab: Lab, name: str) -> Machine:
    """Start a machine without a network device."""
    machine = await lab.add(name)
    await machine.run("ip", "link", "delete", "eth0")
    return machine


async def add_cable(one: Machine, device: str, other: Machine, other_device: str) -> None:
    """Connect two machines, each with a new device that is down."""
    ends = [device, "netns", str(one.pid), "type", "veth", "peer", "name", other_device, "netns", str(other.pid)]
    await must_run(["ip", "link", "add", *ends])


async def run_all(machine: Machine, *commands: str) -> None:
    """Run shell commands on a machine, and stop at the first that fails."""
    await machine.run("sh", "-ec", "\n".join(commands), timeout=120)
