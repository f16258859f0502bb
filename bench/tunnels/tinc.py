"""Runs the tinc 1.0 VPN for the benchmarks, in router mode over UDP."""

from __future__ import annotations

import asyncio

from kairos_testing.lab import Machine
from tunnels.testbed import Testbed
from tunnels.tunnel import Tunnel, address_of, write_secret

_PREFIX = "10.23.0"
_PORT = 655
_HOME = "/run/bench/tinc"
PROBING = 6.0
"""Seconds in which it finds the path's MTU; until then it sends packets through its TCP connection."""

_UP = """#!/bin/sh
ip address add {host}/24 dev $INTERFACE
ip link set $INTERFACE up
"""


class Tinc(Tunnel):
    """The tinc VPN with its default ciphers (AES-256-CBC, SHA-256) and socket buffers of 1 MiB."""

    name = "tinc"
    interface = "veth-tinc"

    async def start(self, bed: Testbed) -> None:
        one, two = bed.machines
        self.hosts = address_of(one, _PREFIX), address_of(two, _PREFIX)
        cards = [await self._prepare(one, self.hosts[0], ""), await self._prepare(two, self.hosts[1], one.name)]
        for machine in bed.machines:
            for each, host_file in zip(bed.machines, cards, strict=True):
                write_secret(machine, f"{_HOME}/hosts/{each.name}", host_file)
            words = ("tincd", "-c", _HOME, "-D", "--pidfile=/run/bench/tinc.pid")
            self.daemons.append(await machine.start(*words))

    async def _prepare(self, machine: Machine, host: str, partner: str) -> str:
        """Write the configuration, and return the host file that the peer needs."""
        connect = f"ConnectTo = {partner}\n" if partner else ""
        settings = f"Name = {machine.name}\nMode = router\nDeviceType = tun\nInterface = {self.interface}\n"
        settings += f"BindToAddress = {machine.ipv4} {_PORT}\nUDPRcvBuf = 1048576\nUDPSndBuf = 1048576\n{connect}"
        write_secret(machine, f"{_HOME}/tinc.conf", settings)
        up = write_secret(machine, f"{_HOME}/tinc-up", _UP.format(host=host))
        await machine.run("chmod", "0700", up)
        host_file = f"Address = {machine.ipv4} {_PORT}\nSubnet = {host}/32\n"
        file = write_secret(machine, f"{_HOME}/hosts/{machine.name}", host_file)
        await machine.run("tincd", "-c", _HOME, "-K2048")  # appends the public key
        return (await machine.run("cat", file)).stdout

    async def is_up(self, bed: Testbed) -> None:
        await super().is_up(bed)
        await asyncio.sleep(PROBING)
