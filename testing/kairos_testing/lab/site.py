"""A lab site: machines behind a NAT router, as in a shop or at home.

    async with Lab() as lab:
        one, two = await add_site(lab, "shop"), await add_site(lab, "ship")   # each is 192.168.1.2 behind a NAT

The bridge of the lab is the internet between the sites.
"""

from __future__ import annotations

import asyncio
import sys
from enum import StrEnum

from kairos_testing.lab.lab import Lab
from kairos_testing.lab.machine import Machine
from kairos_testing.lab.namespaces import must_run
from kairos_testing.lab.process import Process

INSIDE = "192.168.1.2"
"""The address of a site's first machine. All sites use the same one, as real LANs often do."""

_BEHIND = "site"
_SLOW = "slow"


class Router(StrEnum):
    """The NAT type of a lab router. All but the last two drop unsolicited incoming packets."""

    USUAL = "usual"  # keeps the source port if possible, so hole punching works
    RENUMBERING = "renumbering"  # picks another source port, but the same for each destination, so hole punching works
    SYMMETRIC = "symmetric"  # uses a new port for each destination, so hole punching fails
    NO_UDP = "no-udp"  # lets no UDP through, as in some offices and hotels
    COUNTING = "counting"  # like SYMMETRIC, but each new port is the next higher one
    TRACKING = "tracking"  # like USUAL, but an unsolicited packet reaches the router itself, and occupies the port
    ONE_TO_ONE = "one-to-one"  # forwards all ports to the site's first machine, as in a cloud


_COUNTED_PORTS = ", ".join(f"{number} : {30000 + number}" for number in range(4000))

_NAT = {
    Router.COUNTING: f"meta l4proto udp masquerade to :numgen inc mod 4000 map {{ {_COUNTED_PORTS} }}",
    Router.SYMMETRIC: "masquerade random,fully-random",
    # Linux keeps a source port that is in the range, so the range lies between well-known and ephemeral ports.
    Router.RENUMBERING: "meta l4proto { udp, tcp } masquerade to :20000-29999",
}

_RULES = """
table ip router {{ }}
delete table ip router
table ip router {{
    chain input {{ type filter hook input priority 0; {guard} }}
    chain forward {{ type filter hook forward priority 0; {udp}
        ct status dnat accept; iifname eth0 ct state new drop;
    }}
    chain forwarded {{ type nat hook prerouting priority -100; {forwarded} }}
    chain outside {{ type nat hook postrouting priority 100; oifname eth0 {nat}; oifname eth0 masquerade; }}
}}
"""


async def add_site(lab: Lab, name: str, *, delay: float = 0.0, router: Router = Router.USUAL) -> Machine:
    """Start a router and return the machine behind it. Raises LabError.

    `delay` is the seconds added to outgoing packets, and so the round-trip time to the outside.
    """
    gateway = await lab.add(name)
    machine = gateway.inside(_BEHIND)
    for command in (
        "ip link add inside type bridge mcast_snooping 0",
        "ip address add 192.168.1.1/24 dev inside",
        "ip link set inside up",
        f"ip netns add {_BEHIND}",
        f"ip link add port-2 type veth peer name eth0 netns {_BEHIND}",
        "ip link set port-2 master inside up",
        "sysctl -qw net.ipv4.ip_forward=1",
    ):
        await gateway.run(*command.split())
    for command in (
        "ip link set lo up",
        f"ip address add {INSIDE}/24 brd + dev eth0",
        "ip link set eth0 up",
        "ip route add default via 192.168.1.1",
    ):
        await machine.run(*command.split())
    await configure_router(lab, name, router)
    if delay:
        await _hold_back(gateway, delay)
    return machine


async def add_neighbour(lab: Lab, site: str, name: str, number: int) -> Machine:
    """Start another machine behind a site's router, at 192.168.1.NUMBER (3 or higher). Raises LabError."""
    router = next(machine for machine in lab.machines if machine.name == site)
    machine = await lab.add(name)
    await machine.run("ip", "link", "delete", "eth0")
    ends = [f"port-{number}", "netns", f"{router.pid}", "type", "veth", "peer", "name", "eth0", "netns"]
    await must_run(["ip", "link", "add", *ends, f"{machine.pid}"])
    await router.run("ip", "link", "set", f"port-{number}", "master", "inside", "up")
    for command in (
        f"ip address add 192.168.1.{number}/24 brd + dev eth0",
        "ip link set eth0 up",
        "ip route add default via 192.168.1.1",
    ):
        await machine.run(*command.split())
    return machine


async def configure_router(lab: Lab, name: str, kind: Router) -> None:
    """Change the NAT type of a site's router, keeping its existing connections. Raises LabError."""
    router = next(machine for machine in lab.machines if machine.name == name)
    router.path("/run/router.nft").write_text(router_rules(kind, INSIDE))
    await router.run("nft", "-f", "/run/router.nft")


def router_rules(kind: Router, first_machine: str) -> str:
    """Return the nftables rules for IPv4 of a router whose external device is eth0."""
    return _RULES.format(
        guard="" if kind is Router.TRACKING else "iifname eth0 ct state new drop;",
        udp="iifname eth0 meta l4proto udp drop; oifname eth0 meta l4proto udp drop;" if kind is Router.NO_UDP else "",
        forwarded=f"iifname eth0 dnat to {first_machine};" if kind is Router.ONE_TO_ONE else "",
        nat=_NAT.get(kind, "masquerade"),
    )


async def serve_port_control(lab: Lab, name: str, *, only_nat_pmp: bool = False) -> Process:
    """Enable PCP and NAT-PMP on a site's router. Raises LabError.

    Lab agents request port mappings only if they are started with `KAIROS_PORTMAP=on`.
    """
    router = next(machine for machine in lab.machines if machine.name == name)
    options = ["--only-nat-pmp"] if only_nat_pmp else []
    module = "kairos_testing.lab.port_control"
    return await router.start(sys.executable, "-m", module, "192.168.1.1", router.ipv4, *options, log="port-control")


async def _hold_back(router: Machine, delay: float) -> None:
    """Route outgoing traffic through a device that delays it."""
    await router.start(sys.executable, "-m", "kairos_testing.lab.delay", _SLOW, str(delay), log="delay")
    for _ in range(200):  # wait until the device exists
        if not (await router.run("ip", "link", "set", _SLOW, "up", check=False)).code:
            break
        await asyncio.sleep(0.05)
    for command in (
        # A delayed packet arrives on a different device than its reply leaves by.
        "sysctl -qw net.ipv4.conf.all.rp_filter=0",
        f"sysctl -qw net.ipv4.conf.{_SLOW}.rp_filter=0",
        # Skip conntrack on the first pass, or the packet would leave without NAT.
        "nft add table ip slow",
        "nft add chain ip slow first { type filter hook prerouting priority raw; }",
        "nft add rule ip slow first iifname inside notrack",
        f"ip route add default dev {_SLOW} table 100",
        "ip rule add iif inside lookup 100",
    ):
        await router.run(*command.split())
