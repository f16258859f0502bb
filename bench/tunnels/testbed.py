"""The testbed: two lab machines and the link between them.

Without loss, the link is one veth pair. With loss, a bridge in its own namespace drops frames in both directions. At
the sender nftables would act before segmentation, and at the receiver after GRO, so one drop would lose a whole 64 KiB
buffer. For the same reason, loss implies the profile `wire`. A third machine can join the bridge.

    default   the kernel's default veth: 64 KiB buffers cross it whole
    wire      TSO, GSO and USO off and GRO on, at both ends: no frame is longer than 1500 bytes
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path

from kairos_testing.lab import Lab, LabError, Machine
from kairos_testing.lab.link import ipv4_of, ipv6_of, mac_of
from kairos_testing.lab.namespaces import must_run

PROFILES = ("default", "wire")
CABLE = "eth0"
_WIRE = ("tso", "off", "gso", "off", "tx-udp-segmentation", "off")
"""The offload settings for each end of a link. A veth applies GRO only to packets from an end without TSO
(drivers/net/veth.c, veth_skb_is_eligible_for_gro), so the bridge's ends need them too."""

_NO_FIREWALL = 'for switch in /proc/sys/net/bridge/bridge-nf-call-*; do [ ! -e "$switch" ] || echo 0 >"$switch"; done'
"""With br_netfilter, every frame would pass through iptables, unlike on a real link."""


_NEIGHBOURS = ("meta protocol arp accept", "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept")
"""Neighbour discovery is never dropped. The kernel retries it only after a second (retrans_time_ms), a delay that no
VPN could avoid after an address change."""


@dataclass(frozen=True, slots=True)
class Testbed:
    """Two machines connected by `CABLE`. The first is the client of each test.

    `congestion` is the TCP congestion control, and `window` the UDP socket buffer in iperf3's syntax (2M). Empty values
    use the machine's defaults.
    """

    one: Machine
    two: Machine
    congestion: str = ""
    window: str = ""

    @property
    def machines(self) -> tuple[Machine, Machine]:
        return self.one, self.two

    @property
    def hosts(self) -> tuple[str, str]:
        """The addresses of the two machines on the link between them."""
        return self.one.ipv4, self.two.ipv4


def congestion_here() -> str:
    """Return this machine's default TCP congestion control (tcp(7))."""
    return Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text().strip()


async def lay(lab: Lab, profile: str, *, lossy: bool, congestion: str = "", window: str = "") -> Testbed:
    """Add two machines to the lab and connect them. Raises LabError."""
    bed = Testbed(await lab.add("left"), await lab.add("right"), congestion, window)
    if not lossy:
        await _join_directly(bed)
    if profile == "wire":
        for machine in bed.machines:
            await machine.run("ethtool", "-K", CABLE, *_WIRE, "gro", "on")
        if lossy:
            for port in await _ports(bed):
                await must_run(_in_hub(bed, "ethtool", "-K", port, *_WIRE))
    if lossy:
        await must_run(_in_hub(bed, "sh", "-c", _NO_FIREWALL))
    return bed


async def lose(bed: Testbed, percent: float) -> None:
    """Drop this percentage of the frames between the machines, except ARP and neighbour discovery. 0 drops none.

    Handshake responses (WireGuard's type 2) are counted before the drop; see `answers`. Raises LabError if the testbed
    was created without `lossy`.
    """
    ports = [f'"{port}"' for port in await _ports(bed)]
    if len(ports) != len(bed.machines):
        raise LabError(
            f"the test network has {len(ports)} ports on its Linux bridge instead of two. To simulate packet loss, "
            "create the testbed with lossy=True"
        )
    # Declaring the table first lets the delete succeed when there was none; nft applies a file as one change.
    rules = (
        "table netdev testbed",
        "delete table netdev testbed",
        "table netdev testbed {",
        "counter answers { }",
        "chain cable {",
        f"type filter hook ingress devices = {{ {', '.join(ports)} }} priority 0; policy accept;",
        # Type 2 and three zeros, 92 bytes, behind the 8 of UDP.
        "meta l4proto udp udp length 100 @th,64,32 0x02000000 counter name answers",
        *_NEIGHBOURS,
        f"numgen random mod 100000 < {round(percent * 1000)} drop" if percent else "",
        "}",
        "}",
        "",
    )
    await must_run(_in_hub(bed, "nft", "-f", "-"), stdin="\n".join(rules))


async def answers(bed: Testbed) -> int:
    """Return the number of VPN handshake responses since the packet loss was last set."""
    shown = json.loads(await must_run(_in_hub(bed, "nft", "-j", "list", "counters", "table", "netdev", "testbed")))
    return next(int(each["counter"]["packets"]) for each in shown["nftables"] if "counter" in each)


async def roam(machine: Machine, old: int, new: int) -> None:
    """Change a machine's addresses, like a new DHCP lease. It has no address for a few milliseconds."""
    commands = [
        f"address del {ipv4_of(old)}/24 dev {CABLE}",
        f"address del {ipv6_of(old)}/64 dev {CABLE}",
        f"address add {ipv4_of(new)}/24 brd + dev {CABLE}",
        f"address add {ipv6_of(new)}/64 dev {CABLE} nodad",
    ]
    file = machine.path("/run/roam")
    file.write_text("\n".join([*commands, ""]))
    await machine.run("ip", "-batch", "/run/roam")


async def _ports(bed: Testbed) -> list[str]:
    shown = await must_run(_in_hub(bed, "ip", "-json", "link", "show", "master", "br0"))
    return [str(link["ifname"]) for link in json.loads(shown)]


def _in_hub(bed: Testbed, *words: str) -> list[str]:
    return [*bed.one.link.hub.enter("net"), *words]


async def _join_directly(bed: Testbed) -> None:
    """Replace the machines' links to the Linux bridge with one direct link between the two machines."""
    ends = []
    for machine in bed.machines:
        await machine.run("ip", "link", "delete", CABLE)
        ends.append(f"{CABLE} address {mac_of(machine.link.host)} netns {machine.pid}")
    hub = bed.one.link.hub
    await must_run([*hub.enter("net"), "ip", "link", "add", *f"{ends[0]} type veth peer name {ends[1]}".split()])
    for machine in bed.machines:
        host = machine.link.host
        # Duplicate address detection would cost a second; addresses are unique by number.
        for words in (
            f"link set {CABLE} addrgenmode none",
            f"address add {ipv4_of(host)}/24 brd + dev {CABLE}",
            f"address add {ipv6_of(host)}/64 dev {CABLE} nodad",
            f"address add fe80::{host:x}/64 dev {CABLE} nodad",
            f"link set {CABLE} up",
        ):
            await machine.run("ip", *words.split())
