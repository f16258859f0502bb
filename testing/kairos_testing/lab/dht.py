"""A lab's replacement for the public DHT. Agents use it with the public DHT's rules and pace, and need no setting."""

from __future__ import annotations

import asyncio
import json
import subprocess
import time
from pathlib import Path

from kairos_core import Address
from kairos_testing.lab.lab import Lab
from kairos_testing.lab.machine import Machine
from kairos_testing.lab.namespaces import LabError

NODES = 30
"""Enough nodes that a lookup takes several steps, and that different keys are stored on different nodes."""

IPV4_RANGE = "198.18.0.0/16"  # RFC 2544. Agents refuse public DHT nodes at private addresses.
IPV6_RANGE = "2001:db8:f00::/40"  # RFC 3849

SYSTEM_PYTHON = Path("/usr/bin/python3")

START_TIMEOUT = 120.0
"""Seconds that the nodes may take to find each other on a busy machine."""


def addresses_of(number: int) -> tuple[Address, Address]:
    """Return the IPv4 and the IPv6 address of a node (1 to NODES). The first has the port of dht.libtorrent.org."""
    port = 25401 if number == 1 else 6881
    return Address(f"198.18.{number}.1", port), Address(f"2001:db8:f{number:02x}::1", port)


BOOTSTRAP = tuple(str(address) for number in (1, 2, 3) for address in addresses_of(number))


def can_serve_dht() -> bool:
    """Return True if the system's Python has libtorrent."""
    check = [str(SYSTEM_PYTHON), "-I", "-c", "import libtorrent"]
    return SYSTEM_PYTHON.exists() and subprocess.run(check, capture_output=True, check=False).returncode == 0


async def serve_dht(machine: Machine) -> None:
    """Start all nodes on one machine. The caller routes IPV4_RANGE and IPV6_RANGE to it. Raises LabError."""
    if not can_serve_dht():
        raise LabError("the lab's DHT needs libtorrent. Install the package python3-libtorrent")
    lines = []
    for number in range(1, NODES + 1):
        ipv4, ipv6 = addresses_of(number)
        lines += [f"address add {ipv4.host} dev eth0\n", f"address add {ipv6.host} dev eth0 nodad\n"]
    machine.path("/run/dht-addresses").write_text("".join(lines))
    await machine.run("ip", "-batch", "/run/dht-addresses")
    nodes = [[(each.host, each.port) for each in addresses_of(number)] for number in range(1, NODES + 1)]
    program = Path(__file__).with_name("dht_nodes.py").read_text()
    process = await machine.start(str(SYSTEM_PYTHON), "-I", "-c", program, json.dumps(nodes), log="dht")
    deadline = time.monotonic() + START_TIMEOUT
    while "ready" not in process.last_lines().splitlines():
        if not process.is_running or time.monotonic() > deadline:
            raise LabError(f"the lab's DHT did not start:\n{process.last_lines()}")
        await asyncio.sleep(0.2)


def use_dht(lab: Lab) -> None:
    """Make the machines that are added from now on use the lab's DHT in place of the public one."""
    lab.environment["KAIROS_DHT_BOOTSTRAP"] = ",".join(BOOTSTRAP)
