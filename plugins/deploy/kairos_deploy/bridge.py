"""Starts the bridge of a deployment, and installs it as a systemd service if the user asks for that."""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
import sys
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from kairos_app.api.agent_address import Endpoint
from kairos_app.api.client import ApiClient
from kairos_app.api.clusters import remember_cluster
from kairos_app.api.minimum_version import check_version
from kairos_app.api.on_demand import ClusterBridge
from kairos_app.api.status import StatusDocument
from kairos_app.install.executable import running_program
from kairos_core import ControlError
from kairos_core.system import is_root
from kairos_core.yaml.parsers import load_yaml
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.processes import DeployError, own_command, run
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.system.directories import runtime_directory
from kairos_sdk.system.variables import variables_to_save

START_TIMEOUT = 90.0
DASHBOARD = ("127.0.0.1", 8080)

_DEFAULT_UNIT = "kairos-bridge"
_UNIT = """\
# Written by kairos deploy.
[Unit]
Description=Kairos bridge, which connects kubectl to the cluster
StartLimitIntervalSec=0

[Service]
Type=notify
{environment}ExecStart={command}
Restart=always
RestartSec=5s

[Install]
WantedBy={target}
"""
_INHERITED = ("KAIROS_OPERATOR_KEY", "XDG_CONFIG_HOME", "KAIROS_PUBLIC_DHT", "KAIROS_PORTMAP")


class Bridge:
    """The bridge of the cluster that is deployed: one that starts on demand, a service, or the user's own."""

    def __init__(self, config: ConfigFile) -> None:
        """Add the cluster to those of `kairos cluster list`. Raises KairosError."""
        self._config = config
        self._is_root = is_root()
        self._bridge = ClusterBridge(remember_cluster(config.path, config.summary.network_id))
        self.api = f"unix://{self._bridge.directory / 'api.sock'}"
        own = self._own_unit = f"kairos-bridge-{config.summary.network[:8]}-{config.summary.network_id}"
        self.unit = next((unit for unit in (own, _DEFAULT_UNIT) if self._runs_cluster(unit)), "")

    def shell_command(self, arguments: str) -> str:
        """Return a `kairos` command that the user can run against this bridge."""
        cluster = self._bridge.cluster
        is_found = cluster.is_default and not self._is_default_socket_taken()
        return own_command(arguments if is_found else f"{arguments} --cluster {cluster.name}")

    @property
    def systemctl(self) -> list[str]:
        return ["systemctl"] if self._is_root else ["systemctl", "--user"]

    @property
    def is_service(self) -> bool:
        """Whether a systemd service runs `kairos bridge` for this cluster."""
        return bool(self.unit)

    @property
    def is_new(self) -> bool:
        """Whether this object has started the bridge."""
        return self._bridge.has_started

    @property
    def is_on_demand(self) -> bool:
        """Whether the running bridge was started on demand."""
        return self._bridge.is_on_demand

    async def get(self, name: str) -> dict[str, Any]:
        """Fetch a JSON document from the API of `kairos bridge`. The result is empty if it is unavailable."""
        return await asyncio.to_thread(self._get, name)

    async def status(self) -> StatusDocument | None:
        """Fetch the status of `kairos bridge`, or return None if it is unavailable."""
        try:
            return await asyncio.to_thread(lambda: ApiClient(self.api).status())
        except ControlError:
            return None

    async def cluster_id(self) -> str | None:
        """Return the ID of the cluster that `kairos bridge` has found, if any."""
        status = await self.status()
        return status["cluster_id"] if status else None

    async def carries_kubectl(self) -> bool:
        """Return True if kubectl needs `kairos bridge` to reach the API server.

        It does not if the kubeconfig names an address outside the VPN, such as an elastic IP.
        """
        kubeconfig = load_yaml(await asyncio.to_thread(ApiClient(self.api).text, "kubeconfig"))
        subnet = self._config.summary.vpn_subnet
        with suppress(ValueError):
            server = ip_address(urlsplit(kubeconfig["clusters"][0]["cluster"]["server"]).hostname or "")
            return server.is_loopback or (subnet is not None and server in subnet)
        return False

    async def start(self, *, stays: bool = False) -> None:
        """Start the bridge if needed: as its service if installed, else on demand. Raises KairosError.

        With `stays`, a new bridge does not stop when it is idle.
        """
        if self.is_service and not await asyncio.to_thread(self._bridge.find):
            await self._systemctl("restart", self.unit)  # this also makes it read a file that has been replaced
        starting = asyncio.ensure_future(asyncio.to_thread(self._bridge.ensure_running, stays=stays))
        try:
            self.api = await asyncio.shield(starting)
        finally:
            await asyncio.wait({starting})  # after Ctrl-C, `is_new` must be known
        check_version(Endpoint.parse(self.api), await self.status())

    async def stop(self) -> None:
        """Stop the bridge if it was started on demand. Raises KairosError."""
        await asyncio.to_thread(self._bridge.stop)
        self._bridge.has_started = False

    async def restart(self) -> None:
        """Replace `kairos bridge` by a new process, which remembers nothing of the network. Raises DeployError."""
        await self.stop()
        if self.is_service:
            await self._systemctl("stop", self.unit)
        if await self.status():
            raise DeployError(
                "the `kairos bridge` that you have started remembers the erased cluster, and would bring it back. Stop "
                "it, and run the command again."
            )
        await self.start()

    async def can_be_service(self) -> bool:
        """Return True if systemd is running and can run services for this user."""
        return bool(shutil.which("systemctl")) and (await run([*self.systemctl, "show-environment"])).code == 0

    async def install_service(self) -> None:
        """Run `kairos bridge` as a service instead of on demand. It starts at login (for root: at boot)."""
        await self.stop()
        if await self.status():
            raise DeployError("`kairos bridge` is already running on this machine. Stop it, and run the command again.")
        is_taken = self._unit_file(_DEFAULT_UNIT).exists() or self._is_default_socket_taken()
        self.unit = self._own_unit if is_taken else _DEFAULT_UNIT
        file = self._unit_file(self.unit)
        variables = [f"{name}={value}" for name, value in variables_to_save(_INHERITED).items()]
        variables.append(f"KAIROS_CLUSTER={self._bridge.cluster.name}")  # selects the cluster's operator key
        text = _UNIT.format(
            environment="".join(f"Environment={_quoted(variable)}\n" for variable in variables),
            command=" ".join(_quoted(word).replace("$", "$$") for word in self._command_line()),
            target="multi-user.target" if self._is_root else "default.target",
        )
        try:
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
        except OSError as error:
            raise DeployError(f"cannot write {file}: {error.strerror}.") from None
        await self._systemctl("daemon-reload")
        await self._systemctl("enable", "--now", self.unit)
        await self.start()

    def _unit_file(self, unit: str) -> Path:
        home = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config")
        return (Path("/etc/systemd/system") if self._is_root else home / "systemd/user") / f"{unit}.service"

    def _run_directory(self, unit: str) -> Path:
        default = Path("/run/kairos") if self._is_root else runtime_directory()
        return default.with_name(default.name + unit.removeprefix(_DEFAULT_UNIT))

    def _runs_cluster(self, unit: str) -> bool:
        return _quoted(f"--config={self._config.path.resolve()}") in read_or_empty(self._unit_file(unit))

    def _is_default_socket_taken(self) -> bool:
        """Return True if commands without --cluster would reach an agent, or another cluster's bridge."""
        default = f"unix://{self._run_directory(_DEFAULT_UNIT) / 'api.sock'}"
        with suppress(ControlError):
            return self.api != default and bool(ApiClient(default).status())
        return False

    def _get(self, name: str) -> dict[str, Any]:
        try:
            return dict(ApiClient(self.api).get(*name.split("/")))
        except ControlError:
            return {}

    def _command_line(self) -> list[str]:
        host, first = DASHBOARD
        api = next((f"{host}:{port}" for port in range(first, first + 10) if _is_free(host, port)), "")
        config = self._config.path.resolve()
        directory = self._run_directory(self.unit)
        program = running_program(os.path.abspath(sys.argv[0]), sys.executable)
        return [*program, "bridge", f"--config={config}", f"--run-dir={directory}", f"--api={api}"]

    async def _systemctl(self, *arguments: str) -> None:
        output = await run([*self.systemctl, *arguments], timeout=2 * START_TIMEOUT)
        if output.code:
            raise DeployError(f"cannot run `kairos bridge` as the service {self.unit}: {output.reason}")


def _is_free(host: str, port: int) -> bool:
    try:
        socket.create_server((host, port)).close()
    except OSError:
        return False
    return True


def _quoted(word: str) -> str:
    """Quote a word for a systemd unit. Source: systemd.syntax(7), "Quoting"; systemd.unit(5), "Specifiers"."""
    return '"' + word.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n").replace("%", "%%") + '"'
