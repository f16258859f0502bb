"""Finds the bridges that already run on this machine, so that a new `kairos bridge` does not conflict with them."""

from __future__ import annotations

import os
import re
import socket
import struct
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import click

from kairos_app.api.agent_address import user_sockets
from kairos_app.cli.run_node import Listening
from kairos_core.errors import ControlError

DEFAULT_PORTS = range(8080, 8090)
"""Without --api, `kairos bridge` serves its API on the first of these ports of 127.0.0.1 that is free."""

_CREDENTIALS = struct.Struct("iII")  # struct ucred in unix(7): the process, user and group IDs


@dataclass(frozen=True, slots=True, kw_only=True)
class RunningBridge:
    """The process that serves an API socket."""

    pid: int
    uid: int

    @classmethod
    def at(cls, path: Path) -> RunningBridge | None:
        """Return the process that listens on a unix socket, or None if this user cannot connect to the socket."""
        with suppress(OSError), socket.socket(socket.AF_UNIX) as probe:
            probe.settimeout(1)
            probe.connect(str(path))
            pid, uid, _ = _CREDENTIALS.unpack(
                probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
            )
            return cls(pid=pid, uid=uid)
        return None

    @property
    def stop_advice(self) -> str:
        """A sentence with the command that stops this process. systemd would restart a service that was only killed."""
        if not self.pid:  # the process is in another PID namespace
            return "To stop it, stop its container"
        command = f"kill {self.pid}"
        with suppress(OSError):
            if unit := re.search(r"/(kairos[\w.-]*)\.service$", Path(f"/proc/{self.pid}/cgroup").read_text(), re.M):
                command = f"systemctl {'--user ' if self.uid else ''}stop {unit[1]}"
        return f"To stop it, run: {'' if self.uid else 'sudo '}{command}"


def find_users_bridge(run_dir: Path) -> RunningBridge | None:
    """Return the bridge that this user runs without root, if any. Raises ControlError if `run_dir` is in use."""
    if running := RunningBridge.at(run_dir / "api.sock"):
        raise ControlError(
            f"a bridge or agent is already running with the socket {run_dir}/api.sock, and the kairos commands can use "
            f"it. For a second bridge, choose another directory with --run-dir. {running.stop_advice}"
        )
    return next(filter(None, map(RunningBridge.at, user_sockets(os.environ))), None)


def choose_listening(run_dir: Path, api: str | None, other: RunningBridge | None) -> Listening:
    """Return free addresses for the API of a new bridge. Raises KairosError.

    Call this before joining: a bridge that fails while it joins may stay in the nodes' status as an offline machine.
    """
    from kairos_app.api.listener import tcp_listener

    advice = "Choose another address with --api"
    if other:
        advice += f", or stop the bridge that is already running. {other.stop_advice}"
    choices = [f"127.0.0.1:{port}" for port in DEFAULT_PORTS] if api is None else [api]
    failures = []
    for choice in choices:
        listening = Listening(run_dir, choice)
        try:
            if listening.tcp:
                tcp_listener(listening.tcp.host, listening.tcp.port, advice=advice).close()
        except ControlError as error:
            failures.append(error)
            continue
        if failures:
            click.echo(f"{choices[0]} is in use, so this bridge serves its API on {choice}.", err=True)
        return listening
    raise failures[0]
