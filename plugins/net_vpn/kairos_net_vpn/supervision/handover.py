"""Takes over the data plane that the previous agent left running. Its side of the handover is `dataplane/control.py`.

The data plane listens at the handover socket, a Unix socket in the node's state directory (`vpn-<interface>.sock`) for
its user only. An agent with the same configuration takes over its TUN device, its UDP socket and all sessions; any
other agent ends the data plane first.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from kairos_core import pidfd_open
from kairos_net_vpn.dataplane import messages
from kairos_net_vpn.dataplane.messages import Configure, DataPlaneReady, HandoverClaim, Leave
from kairos_net_vpn.host.device import remove_leftover

CLAIM_TIMEOUT = 3.0
"""Seconds that a data plane has to answer a claim. It answers between two bursts of packets, within a millisecond."""
_DESCRIPTORS = 4
_PREFIX, _SUFFIX = "vpn-", ".sock"

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class RunningDataPlane:
    """A data plane that was taken over: its connection and descriptors, which the new agent must close.

    `process` is a pidfd; `code` names the program that the data plane runs.
    """

    control: socket.socket
    tun: int
    udp: socket.socket
    handover_socket: socket.socket
    process: int
    code: str


async def claim(directory: Path, configure: Configure) -> RunningDataPlane | None:
    """Take over the previous agent's data plane; None when there is none, or it has another configuration.

    On return, a data plane of another configuration has closed its device.
    """
    running = await asyncio.to_thread(_claim, directory, configure)
    if running is not None:
        _log.info("the VPN's data plane of the agent before goes on")
    return running


async def end_others(directory: Path, keep: str = "") -> None:
    """End the data planes of earlier agents and delete their devices, but for those of the interface `keep`."""
    await asyncio.to_thread(_end_others, directory, _name(keep))


def has_socket(directory: Path, interface: str) -> bool:
    """Say whether an earlier agent has left a handover socket for this interface."""
    return (directory / _name(interface)).exists()


def open_socket(directory: Path, interface: str) -> socket.socket | None:
    """Create the handover socket, at which the next agent finds the data plane; None when that fails.

    Without the socket the data plane ends whenever its agent does.
    """
    handover_socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        os.close(pidfd_open(os.getpid()))  # Linux 5.3
        with _short_path(directory / _name(interface)) as path:
            with suppress(FileNotFoundError):
                os.unlink(path)
            os.fchmod(handover_socket.fileno(), 0o600)  # Linux' bind gives the file this mode: others never have access
            handover_socket.bind(path)
        handover_socket.listen(4)
    except OSError as error:
        handover_socket.close()
        _log.warning("the VPN stops whenever the agent does: no socket in %s: %s", directory, error.strerror)
        return None
    return handover_socket


def remove_socket(directory: Path, interface: str) -> None:
    """Remove the handover socket's file; do nothing when there is none."""
    with suppress(OSError):
        (directory / _name(interface)).unlink()


def _name(interface: str) -> str:
    return f"{_PREFIX}{interface}{_SUFFIX}"


def _claim(directory: Path, configure: Configure) -> RunningDataPlane | None:
    connection = _connect(directory / _name(configure.interface))
    if connection is None:
        return None
    try:
        connection.sendall(messages.encode(HandoverClaim(configure.digest())))
        answer, descriptors, flags, _ = socket.recv_fds(connection, 4096, _DESCRIPTORS)
    except OSError as error:
        connection.close()
        if _is_answered(directory / _name(configure.interface)):  # else the data plane was just ending
            _log.warning("the VPN's data plane of the agent before does not answer: %s", error)
        return None
    for descriptor in descriptors:  # otherwise a Kubernetes that the agent starts would keep the device and port in use
        os.set_inheritable(descriptor, False)
    running = None if flags & socket.MSG_CTRUNC else _parse_ready(connection, answer, descriptors)
    if running is None:
        connection.close()
        for descriptor in descriptors:
            os.close(descriptor)
    return running


def _parse_ready(connection: socket.socket, answer: bytes, descriptors: list[int]) -> RunningDataPlane | None:
    if len(descriptors) != _DESCRIPTORS:
        return None
    try:
        ready = messages.decode(answer)
    except ValueError:
        return None
    if not isinstance(ready, DataPlaneReady):
        return None
    tun, udp, handover_socket, process = descriptors
    return RunningDataPlane(
        connection, tun, socket.socket(fileno=udp), socket.socket(fileno=handover_socket), process, ready.code
    )


def _end_others(directory: Path, keep: str) -> None:
    for path in directory.glob(f"{_PREFIX}*{_SUFFIX}"):
        if path.name != keep:
            _end_one(path)
            remove_leftover(path.name.removeprefix(_PREFIX).removesuffix(_SUFFIX))


def _end_one(path: Path) -> None:
    connection = _connect(path)
    if connection is not None:
        with connection, suppress(OSError):
            connection.sendall(messages.encode(Leave()))
            connection.recv(1)  # end of file: the data plane has closed its device
    with suppress(OSError):
        path.unlink()


def _is_answered(path: Path) -> bool:
    """Say whether a data plane still listens at this handover socket."""
    connection = _connect(path)
    if connection is not None:
        connection.close()
    return connection is not None


def _connect(path: Path) -> socket.socket | None:
    """Return a connection to the data plane that listens at this handover socket; None when none does."""
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    connection.settimeout(CLAIM_TIMEOUT)
    try:
        with _short_path(path) as short:
            connection.connect(short)
    except OSError:
        connection.close()
        return None
    return connection


@contextmanager
def _short_path(path: Path) -> Iterator[str]:
    """Yield a path to the same file that fits the 108 bytes of a socket address, however long the directory's is."""
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)
