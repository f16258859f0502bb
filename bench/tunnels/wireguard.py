"""Runs wireguard-go, the userspace WireGuard, for the benchmarks."""

from __future__ import annotations

from tunnels.testbed import Testbed
from tunnels.tunnel import Tunnel, address_of, appeared, output_of, write_secret

_CONFIG = """
[Interface]
PrivateKey = {private}
ListenPort = {port}
[Peer]
PublicKey = {public}
Endpoint = {host}:{port}
AllowedIPs = {address}/32
"""


class WireguardGo(Tunnel):
    """A tunnel of the distribution's wireguard-go between two peers, with the MTU of 1420 that wg-quick sets."""

    name = "wireguard-go"
    interface = "veth-wg"
    program = "wireguard-go"
    prefix = "10.20.0"
    port = 51820

    async def start(self, bed: Testbed) -> None:
        one, two = bed.machines
        self.hosts = address_of(one, self.prefix), address_of(two, self.prefix)
        keys = [output_of("wg", "genkey").strip() for _ in bed.machines]
        for machine, host, private, other, other_host, other_key in (
            (one, self.hosts[0], keys[0], two, self.hosts[1], keys[1]),
            (two, self.hosts[1], keys[1], one, self.hosts[0], keys[0]),
        ):
            self.daemons.append(await machine.start(self.program, "--foreground", self.interface))
            await appeared(machine, self.interface)
            public = output_of("wg", "pubkey", stdin=other_key).strip()
            text = _CONFIG.format(private=private, port=self.port, public=public, host=other.ipv4, address=other_host)
            file = write_secret(machine, "/run/bench/wireguard.conf", text)
            await machine.run("wg", "setconf", self.interface, file)
            await machine.run("ip", "address", "add", f"{host}/24", "dev", self.interface)
            await machine.run("ip", "link", "set", self.interface, "mtu", "1420", "up")


class NewWireguardGo(WireguardGo):
    """The same tunnel with a current wireguard-go. Debian 12 has one of 2022, which lacks segmentation offloads."""

    name = "wireguard-new"
    interface = "veth-wgnew"
    prefix = "10.27.0"
    port = 51821

    def __init__(self, program: str) -> None:
        super().__init__()
        self.program = program
