"""Minimal userspace tunnels in C and Python, which show the upper limit of a VPN's speed on this machine."""

from __future__ import annotations

import sys
from pathlib import Path

from kairos_testing.lab import LabError, Machine
from tunnels.testbed import Testbed
from tunnels.tunnel import Tunnel, address_of, appeared, output_of

_SOURCE = Path(__file__).with_suffix(".c")
_LOOP = Path(__file__).with_name("copier_loop.py")
_GSO = ("gso_max_size", "64800")
"""Chosen so that a GSO packet fits one send, as in Kairos."""


class Copier(Tunnel):
    """A tunnel that copies packets between TUN and UDP with the same system calls as Kairos, unencrypted."""

    name = "copier"
    interface = "veth-copy"
    prefix = "10.24.0"
    port = 7777
    cipher = "none"

    async def start(self, bed: Testbed) -> None:
        one, two = bed.machines
        self.hosts = address_of(one, self.prefix), address_of(two, self.prefix)
        await self._start(one, two, self.hosts[0])
        await self._start(two, one, self.hosts[1])

    async def _start(self, machine: Machine, other: Machine, address: str) -> None:
        words = (self.interface, machine.ipv4, other.ipv4, str(self.port))
        self.daemons.append(await machine.start(*self._command(machine, words)))
        await appeared(machine, self.interface)
        await machine.run("ip", "address", "add", f"{address}/24", "dev", self.interface)
        await machine.run("ip", "link", "set", self.interface, "mtu", "1420", *_GSO, "up")

    def _command(self, machine: Machine, words: tuple[str, ...]) -> tuple[str, ...]:
        """Return the command to run on a machine. Raises LabError."""
        program = machine.path(f"/run/bench/{self.name}")
        program.parent.mkdir(parents=True, exist_ok=True)
        try:
            output_of("cc", "-O2", "-Wall", "-o", str(program), str(_SOURCE), "-lcrypto")
        except LabError as error:
            raise LabError(f"cannot compile {_SOURCE.name}: {error}. It needs libc6-dev and libssl-dev.") from error
        return (f"/run/bench/{self.name}", *words, self.cipher)


class SealingCopier(Copier):
    """The minimal C tunnel with AES-256-GCM. It encrypts each GSO packet as one unit."""

    name = "copier-aes"
    interface = "veth-copyaes"
    prefix = "10.25.0"
    port = 7778
    cipher = "aes"


class PythonCopier(Copier):
    """The minimal encrypting tunnel, written in Python."""

    name = "copier-py"
    interface = "veth-copypy"
    prefix = "10.26.0"
    port = 7779

    def _command(self, machine: Machine, words: tuple[str, ...]) -> tuple[str, ...]:
        return (sys.executable, str(_LOOP), *words)
