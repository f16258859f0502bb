"""Finds the bridges that already run on this machine, so that a new `kairos bridge` does not conflict with them."""

from __future__ import annotations

import os
import re
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kairos_app.api.agent_address import Endpoint, bridge_sockets, user_sockets
from kairos_app.cli.agent.run_node import Listening
from kairos_core.errors import ControlError
from kairos_core.system import IS_WINDOWS, user_id
from kairos_sdk.system.sockets import peer_credentials

if TYPE_CHECKING:
    pass

DEFAULT_PORTS = range(8080, 8090)
"""Without --api, `kairos bridge` serves its API on the first of these ports of 127.0.0.1 that is free."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RunningBridge:
    """The process that serves an API socket. Only Linux reports its `pid`."""

    pid: int | None
    uid: int

    @classmethod
    def at(cls, path: Path) -> RunningBridge | None:
        """Return the process that listens on a unix socket, or None if this user cannot connect to the socket."""
        with suppress(OSError), closing(Endpoint(str(path), None, is_named=True).connection(1.0)) as probe:
            probe.connect()
            uid, pid = (user_id(), None) if IS_WINDOWS else peer_credentials(probe.sock)
            return cls(pid=pid, uid=uid)
        return None

    @property
    def stop_advice(self) -> str:
        """A sentence with the command that stops this process. systemd would restart a service that was only killed."""
        if self.pid is None:
            return "To stop it, press Ctrl-C in its terminal"
        if not self.pid:  # the process is in another PID namespace
            return "To stop it, stop its container"
        command = f"kill {self.pid}"
        with suppress(OSError):
            if unit := re.search(r"/(kairos[\w.-]*)\.service$", Path(f"/proc/{self.pid}/cgroup").read_text(), re.M):
                scope = "--user " if self.uid else ""
                command = f"systemctl {scope}stop {unit[1]}"
        sudo = "" if self.uid else "sudo "
        return f"To stop it, run: {sudo}{command}"


def find_users_bridge(run_dir: Path) -> RunningBridge | None:
    """Return the bridge that this user runs without root, if any. Raises ControlError if `run_dir` is in use."""
    if running := RunningBridge.at(run_dir / "api.sock"):
        raise ControlError(
            f"a bridge or agent is already running with the socket {run_dir}/api.sock, and the kairos commands can use "
            f"it. For a second bridge, choose another directory with --run-dir. {running.stop_advice}"
        )
    on_demand = (each for each in map(RunningBridge.at, bridge_sockets(os.environ)) if each and each.uid)
    return next(filter(None, map(RunningBridge.at, user_sockets(os.environ))), None) or next(on_demand, None)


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
