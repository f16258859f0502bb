"""Lets `kairos bridge` run beside this machine's agent or other bridges, without taking their name, ports or socket."""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from kairos_app.api.agent_address import Endpoint, bridge_sockets, user_sockets
from kairos_app.api.client import ApiClient
from kairos_app.cli.run_node import Listening
from kairos_core.errors import ControlError
from kairos_core.system import IS_LINUX, IS_WINDOWS, user_id
from kairos_core.system.sockets import peer_credentials

if TYPE_CHECKING:
    from kairos_core.config import Config

AGENT_SOCKET = Path("/run/kairos/api.sock")
AGENT_IDENTITY = Path("/var/lib/kairos/identity")

BRIDGE_RUN = Path("/run/kairos-bridge")
"""The directory of a bridge's API socket while an agent uses the default one."""

DEFAULT_PORTS = range(8080, 8090)
"""Without --api, `kairos bridge` serves its API on the first of these ports of 127.0.0.1 that is free."""


@dataclass(frozen=True, slots=True)
class LocalAgent:
    """The agent of this machine. `status` is None if the agent is stopped, or if this user may not query it."""

    status: Mapping[str, Any] | None

    @classmethod
    def find(cls) -> LocalAgent | None:
        """Return this machine's agent, or None if the machine is not a node."""
        if not IS_LINUX:
            return None
        try:
            return cls(ApiClient(f"unix://{AGENT_SOCKET}", {}).get("status"))
        except ControlError:
            pass
        try:
            AGENT_IDENTITY.stat()
        except PermissionError:  # only an agent creates that private directory
            pass
        except OSError:
            return None
        return cls(None)

    def bridge_flags(self, p2p: Mapping[str, Any], sections: Collection[str]) -> dict[str, Any]:
        """Return the settings for `kairos bridge`, with a name, ports and an interface that differ from the agent's."""
        from kairos_core.config import plain_hostname

        own: dict[str, Any] = {"transport": {"port": 0}} if "p2p.transport" in sections else {}
        if "p2p.vpn" in sections:
            taken = {name for _, name in socket.if_nameindex()}
            free = next(name for number in count(1) if (name := f"kairos{number}") not in taken)
            own["vpn"] = {"port": 0, "interface": free, **p2p.get("vpn", {})}
        return {"hostname": plain_hostname(f"bridge-{socket.gethostname()}"), "p2p": {**p2p, **own}}

    def is_in_network_of(self, config: Config) -> bool:
        """Return True if the agent runs, and is a member of the network that `config` names."""
        from kairos_core.agent.assembly import network_block
        from kairos_core.crypto.keyring import Keyring
        from kairos_core.crypto.token import parse_token

        network = Keyring(parse_token(network_block(config).network_token.get_secret_value())).network.hex()
        # An older agent does not report its network. Nearly always it is the same one.
        return self.status is not None and self.status.get("network_hash", network) == network


def with_free_vpn_port(config: Config) -> Config:
    """Let `kairos bridge` use any UDP port if the nodes' `p2p.vpn.port` is taken, as by another cluster's bridge."""
    from kairos_core.registry.builtin_names import overlay_settings

    vpn = overlay_settings(config)
    if vpn is None or not vpn.port:
        return config
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind(("", vpn.port))
    except OSError:
        settings = {key: replace(vpn, port=0) if each is vpn else each for key, each in config.settings.items()}
        return replace(config, settings=settings)
    return config


def without_tunnel(config: Config) -> Config:
    """Turn off the VPN and DNS in the configuration of `kairos bridge`, because the local agent provides both."""
    from kairos_core.agent.assembly import network_block

    p2p = network_block(config)
    return replace(config, p2p=replace(p2p, dns=False, plugins=replace(p2p.plugins, networks=())))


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
                command = f"systemctl {'--user ' if self.uid else ''}stop {unit[1]}"
        return f"To stop it, run: {'' if self.uid else 'sudo '}{command}"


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
