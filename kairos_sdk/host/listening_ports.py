"""Finds the processes that listen on ports that Kairos needs. It reads only /proc, so it works without `ss`.

Only root can see the sockets of other users' processes. Sources: proc(5), get_tcp4_sock in linux/net/ipv4/tcp_ipv4.c.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from itertools import pairwise
from pathlib import Path

from kairos_core.model import Finding, Severity
from kairos_core.system import is_root
from kairos_sdk.host.files import read_or_empty

__all__ = ["Port", "check_ports"]

_TABLES = ("tcp", "tcp6", "udp", "udp6")
_LISTENS = "0A"  # TCP_LISTEN, linux/include/net/tcp_states.h
_ESTABLISHED = "01"
_WORDS = 4
"""How many words of a command line are searched for the executable, which may follow an interpreter and its flags."""
_ANCESTORS = 16
"""How many parent processes are followed. The limit matters because the process table changes while it is read."""


@dataclass(frozen=True, slots=True)
class Port:
    """A port that Kairos needs on this machine. `protocol` is tcp or udp, and `purpose` says what the port is for."""

    protocol: str
    number: int
    purpose: str
    remedy: str = ""  # how to configure another port

    def __str__(self) -> str:
        return f"{self.protocol.upper()} {self.number}"


@dataclass(frozen=True, slots=True)
class Holder:
    """A process that has a port open. `programs` holds the names of the process and of its parent processes.

    A Python module (`-m one.two`) is listed by its full name and by its last part.
    """

    pid: int
    name: str
    programs: frozenset[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Connection:
    """A TCP connection between this machine's `address` and `port`, and a `peer`. A closed one stays for a minute."""

    address: str
    port: int
    peer: str
    is_open: bool


def check_ports(
    check: str, ports: Sequence[Port], ours: Collection[str], root: Path = Path("/"), *, must: bool = True
) -> Finding:
    """Return a finding that lists the required ports that other software occupies. `ours` names Kairos' executables.

    Their child processes count as ours too. Without `must`, a port in use is only a note.
    """
    taken = [
        (port, holders) for port, holders in _taken(ports, root) if not any(_is_of(ours, each) for each in holders)
    ]
    if not taken:
        listed = ", ".join(map(str, dict.fromkeys(ports)))
        return Finding(check, Severity.OK, f"{listed}: free, or in use by Kairos" if listed else "no fixed ports")
    message = "; ".join(f"{port}, needed for {port.purpose}, is held by {_named(users)}" for port, users in taken)
    remedies = dict.fromkeys(_stop(users) for _, users in taken)
    others = dict.fromkeys(port.remedy for port, _ in taken if port.remedy)
    # Only root sees the sockets of other users' processes, so for other users an unidentified process may be ours.
    is_sure = must and (is_root() or all(users for _, users in taken))
    verdict = Severity.WRONG if is_sure else Severity.NOTE
    return Finding(
        check, verdict, message, ", or ".join(filter(None, (*remedies, *others))), code="ports-in-use", subject=check
    )


def bound_udp_ports() -> set[int]:
    """Return the UDP ports that have a socket in this network namespace. The kernel's tunnels have one too."""
    return {port for (protocol, port), _ in _sockets(Path("/")) if protocol == "udp"}


def outside_listeners() -> dict[str, int]:
    """Return the port of each TCP socket that listens on another address than the loopback, by the socket's inode."""
    listeners = {row[9]: _endpoint(row[1]) for row in _tcp_rows() if row[3] == _LISTENS}
    return {inode: port for inode, (address, port) in listeners.items() if not ip_address(address).is_loopback}


def ports_of_commands(listeners: Mapping[str, int], commands: Collection[str]) -> set[int]:
    """Return the ports of those `outside_listeners` that belong to a command of two words, such as "k3s agent"."""
    ports: set[int] = set()
    for process in Path("/proc").glob("[0-9]*") if commands else ():
        words = read_or_empty(process / "cmdline").replace("\0", " ").split()[: _WORDS + 2]
        # The executable has a path, or is a Python module.
        pairs = (f"{Path(program).name.rpartition('.')[2]} {word}" for program, word in pairwise(words))
        if any(each in commands for each in pairs):
            inodes = (link.removeprefix("socket:[").removesuffix("]") for link in _links(process / "fd"))
            ports.update(listeners[inode] for inode in inodes if inode in listeners)
    return ports


def is_listening(address: str, port: int) -> bool:
    """Return True if a TCP socket of this network namespace listens on a port of an IPv4 address."""
    listeners = {_endpoint(row[1]) for row in _tcp_rows() if row[3] == _LISTENS}
    if listeners & {(address, port), ("0.0.0.0", port)}:  # noqa: S104 - nothing is bound
        return True
    return ("::", port) in listeners and _is_in_use(address, port)


def _is_in_use(address: str, port: int) -> bool:
    """Return True if a port of an IPv4 address cannot be bound. /proc does not tell whether a socket is IPv6-only."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # then only a listener is in the way
        try:
            probe.bind((address, port))
        except OSError as error:
            return error.errno == errno.EADDRINUSE
    return False


def is_accepted_here(connection: socket.socket) -> bool:
    """Return True if the other end of a TCP connection is also in this network namespace, and so not in a pod."""
    port = connection.getsockname()[1]  # a firewall may masquerade the address
    # The kernel lists its sockets in parts, and may skip one while others close.
    return any(_endpoint(row[2])[1] == port for _ in range(3) for row in _tcp_rows())


def tcp_connections() -> Iterator[Connection]:
    """Yield the TCP connections of this network namespace."""
    for row in _tcp_rows():
        if row[3] != _LISTENS:
            address, port = _endpoint(row[1])
            yield Connection(address=address, port=port, peer=_endpoint(row[2])[0], is_open=row[3] == _ESTABLISHED)


def _tcp_rows() -> Iterator[list[str]]:
    for table in ("tcp", "tcp6"):
        yield from (line.split() for line in read_or_empty(Path("/proc/net", table)).splitlines()[1:])


def _endpoint(text: str) -> tuple[str, int]:
    """Read an address and a port. The address consists of 32-bit words in the machine's byte order."""
    digits, _, port = text.partition(":")
    words = (int(digits[start : start + 8], 16) for start in range(0, len(digits), 8))
    address = ip_address(b"".join(word.to_bytes(4, sys.byteorder) for word in words))
    return str(getattr(address, "ipv4_mapped", None) or address), int(port, 16)


def _taken(ports: Sequence[Port], root: Path) -> Iterator[tuple[Port, tuple[Holder, ...]]]:
    """Yield each required port that is in use, together with the processes that use it, without duplicates."""
    wanted = {(port.protocol, port.number): port for port in ports}
    sockets = {inode: key for key, inode in _sockets(root) if key in wanted}
    holders = _holders(root, sockets) if sockets else {}
    found = dict.fromkeys((wanted[key], holders.get(inode, ())) for inode, key in sockets.items())
    yield from sorted(found, key=lambda each: (each[0].number, each[0].protocol))


def _sockets(root: Path) -> Iterator[tuple[tuple[str, int], str]]:
    """Yield protocol, port and inode of each listening or bound socket."""
    for table in _TABLES:
        for row in [line.split() for line in read_or_empty(root / "proc/net" / table).splitlines()[1:]]:
            if len(row) > 9 and (table.startswith("udp") or row[3] == _LISTENS):
                yield (table[:3], int(row[1].rpartition(":")[2], 16)), row[9]


def _holders(root: Path, inodes: Collection[str]) -> Mapping[str, tuple[Holder, ...]]:
    wanted = {f"socket:[{inode}]": inode for inode in inodes}
    found: dict[str, tuple[Holder, ...]] = {}
    for process in (root / "proc").iterdir():
        if process.name.isdecimal():
            for inode in {wanted[link] for link in _links(process / "fd") if link in wanted}:
                found[inode] = (*found.get(inode, ()), _holder(root, int(process.name)))
    return found


def _links(directory: Path) -> Iterator[str]:
    with contextlib.suppress(OSError):  # the process has exited, or belongs to another user
        for entry in os.scandir(directory):
            with contextlib.suppress(OSError):
                yield os.readlink(entry.path)


def _holder(root: Path, pid: int) -> Holder:
    programs: set[str] = set()
    name = ""
    each = pid
    for _ in range(_ANCESTORS):
        head, _, tail = read_or_empty(root / f"proc/{each}/stat").rpartition(")")
        name = name or head.partition("(")[2]
        # Some processes rewrite their command line as one argument, so split at spaces too.
        words = read_or_empty(root / f"proc/{each}/cmdline").replace("\0", " ").split()
        programs.update(Path(word).name for word in words[:_WORDS])
        programs.update(after.rpartition(".")[2] for word, after in pairwise(words[:_WORDS]) if word == "-m")
        parent = tail.split()[1:2]
        if not parent or int(parent[0]) <= 1:  # in a container, the agent may be PID 1 and the parent of everything
            break
        each = int(parent[0])
    return Holder(pid, name or "?", frozenset(programs))


def _is_of(ours: Collection[str], holder: Holder) -> bool:
    return not holder.programs.isdisjoint(ours)


def _named(holders: Sequence[Holder]) -> str:
    """Return the names of the processes, without their arguments, which may contain secrets."""
    if not holders:
        return "the kernel, or a process that cannot be seen from here"
    return " and ".join(f"{each.name} (process {each.pid})" for each in holders)


def _stop(holders: Sequence[Holder]) -> str:
    if not holders:
        return "check again as root, outside any container"
    return f"stop {' and '.join(dict.fromkeys(each.name for each in holders))}"
