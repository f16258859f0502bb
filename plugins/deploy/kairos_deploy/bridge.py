"""Keeps `kairos bridge` running on the administrator's machine: it connects kubectl to the cluster."""

from __future__ import annotations

import asyncio
import os
import shlex
import shutil
import signal
import socket
import struct
import subprocess
import time
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from kairos_app.api.client import ApiClient
from kairos_app.cli.output import printable
from kairos_core import ControlError, load_yaml
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.processes import KAIROS, DeployError, own_command, run
from kairos_sdk.host.files import read_or_empty

START_TIMEOUT = 90.0
STOP_TIMEOUT = 20.0
POLL = 0.2
DASHBOARD = ("127.0.0.1", 8080)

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
    """Manages one cluster's `kairos bridge` process. It uses the default API socket, unless that socket is taken."""

    def __init__(self, config: ConfigFile) -> None:
        self._config, self._is_root = config, os.geteuid() == 0
        self._process: subprocess.Popen[bytes] | None = None
        runtime = "/run" if self._is_root else os.environ.get("XDG_RUNTIME_DIR", "")
        self._parent = Path(runtime or Path.home() / ".cache/kairos")
        self._has_runtime_directory, self._suffix = bool(runtime), ""

    @property
    def is_found_by_commands(self) -> bool:
        """Whether commands such as `kairos status` find this `kairos bridge` process without $KAIROS_API."""
        return self._has_runtime_directory and not self._suffix

    @property
    def api(self) -> str:
        return f"unix://{self._directory / 'api.sock'}"

    @property
    def command(self) -> str:
        """The shell command that starts `kairos bridge`."""
        return own_command(f"bridge --config {shlex.quote(str(self._config.path))}")

    def shell_command(self, arguments: str) -> str:
        """Return a `kairos` command that the user can run against this bridge."""
        api = "" if self.is_found_by_commands else f" --api {shlex.quote(self.api)}"
        return own_command(f"{arguments}{api}")

    @property
    def systemctl(self) -> list[str]:
        return ["systemctl"] if self._is_root else ["systemctl", "--user"]

    @property
    def unit(self) -> str:
        return f"kairos-bridge{self._suffix}"

    @property
    def is_service(self) -> bool:
        """Whether a systemd service runs `kairos bridge` for this cluster."""
        return _quoted(f"--config={self._config.path.resolve()}") in read_or_empty(self._unit_file)

    @property
    def is_new(self) -> bool:
        """Whether this object started `kairos bridge` as a background process."""
        return self._process is not None

    @property
    def background_pid(self) -> int | None:
        """The process id of `kairos bridge` if a deployment started it in the background, else None."""
        with suppress(OSError, ValueError), socket.socket(socket.AF_UNIX) as probe:
            probe.connect(str(self._directory / "api.sock"))
            pid: int = struct.unpack("3i", probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]
            if pid == int((self._directory / "bridge.pid").read_text()):
                return pid
        return None

    async def get(self, name: str) -> dict[str, Any]:
        """Fetch a JSON document from the API of `kairos bridge`. The result is empty if it is unavailable."""
        return await asyncio.to_thread(self._get, name)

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

    async def start(self) -> None:
        """Start `kairos bridge` if needed: as its service if installed, else in the background. Raises DeployError."""
        await asyncio.to_thread(self._choose_socket)
        if await self.get("status"):
            return
        if self.is_service:  # a restart also makes it read a file that has been replaced
            await self._systemctl("restart", self.unit)
            return
        log = self._directory / "bridge.log"
        process = self._process = self._spawn(log)
        deadline = time.monotonic() + START_TIMEOUT
        while not await self.get("status"):
            if process.poll() is not None or time.monotonic() > deadline:
                reason = " ".join(log.read_text(errors="replace").splitlines()[-1:])
                raise DeployError(f"`kairos bridge` did not start: {printable(reason)} See {log}")
            await asyncio.sleep(POLL)

    async def stop(self) -> None:
        """Stop `kairos bridge` if this or an earlier deployment started it in the background."""
        process, self._process = self._process, None
        if process is not None:
            process.terminate()
            try:
                await asyncio.to_thread(process.wait, STOP_TIMEOUT)
            except subprocess.TimeoutExpired:
                process.kill()
                await asyncio.to_thread(process.wait)
        elif pid := self.background_pid:
            os.kill(pid, signal.SIGTERM)
            deadline = time.monotonic() + STOP_TIMEOUT
            while os.path.exists(f"/proc/{pid}/fd/0") and time.monotonic() < deadline:  # noqa: ASYNC110, ASYNC240
                await asyncio.sleep(POLL)

    async def restart(self) -> None:
        """Replace `kairos bridge` by a new process, which remembers nothing of the network. Raises DeployError."""
        await self.stop()
        if self.is_service:
            await self._systemctl("stop", self.unit)
        if await self.get("status"):
            raise DeployError(
                "the `kairos bridge` that you have started remembers the erased cluster, and would bring it back. Stop "
                "it, and run the command again."
            )
        await self.start()

    async def can_be_service(self) -> bool:
        """Return True if systemd is running and can run services for this user."""
        return bool(shutil.which("systemctl")) and (await run([*self.systemctl, "show-environment"])).code == 0

    async def install_service(self) -> None:
        """Run `kairos bridge` as a service instead of in the background. It starts at login (for root: at boot)."""
        await self.stop()
        if await self.get("status"):
            raise DeployError("`kairos bridge` is already running on this machine. Stop it, and run the command again.")
        variables = (f"{name}={os.environ[name]}" for name in _INHERITED if name in os.environ)
        text = _UNIT.format(
            environment="".join(f"Environment={_quoted(variable)}\n" for variable in variables),
            command=" ".join(_quoted(word).replace("$", "$$") for word in self._command_line()),
            target="multi-user.target" if self._is_root else "default.target",
        )
        try:
            self._unit_file.parent.mkdir(parents=True, exist_ok=True)
            self._unit_file.write_text(text)
        except OSError as error:
            raise DeployError(f"cannot write {self._unit_file}: {error.strerror}.") from None
        await self._systemctl("daemon-reload")
        await self._systemctl("enable", "--now", self.unit)

    @property
    def _directory(self) -> Path:
        return self._parent / f"kairos{self._suffix}"

    @property
    def _unit_file(self) -> Path:
        home = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config")
        return (Path("/etc/systemd/system") if self._is_root else home / "systemd/user") / f"{self.unit}.service"

    def _get(self, name: str) -> dict[str, Any]:
        try:
            return dict(ApiClient(self.api).get(name))
        except ControlError:
            return {}

    def _choose_socket(self) -> None:
        own = self._suffix = f"-{self._config.summary.network[:8]}-{self._config.summary.network_id}"
        if not self._is_ours():
            self._suffix = ""
            if not self._is_ours() and (self._get("status") or self._unit_file.exists()):
                self._suffix = own

    def _is_ours(self) -> bool:
        """Return True if the API socket belongs to this cluster's `kairos bridge` process or service."""
        status, summary = self._get("status"), self._config.summary
        if not status:
            return self.is_service
        found = (status["me"]["kind"], status.get("network_hash"), status["network_id"])
        return found == ("operator", summary.network, summary.network_id)

    def _command_line(self) -> list[str]:
        host, first = DASHBOARD
        api = next((f"{host}:{port}" for port in range(first, first + 10) if _is_free(host, port)), "")
        config = self._config.path.resolve()
        return [*KAIROS, "bridge", f"--config={config}", f"--run-dir={self._directory}", f"--api={api}"]

    def _spawn(self, log: Path) -> subprocess.Popen[bytes]:
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            with log.open("wb") as stream:
                process = subprocess.Popen(
                    self._command_line(), stdin=subprocess.DEVNULL, stdout=stream, stderr=stream, start_new_session=True
                )
            (self._directory / "bridge.pid").write_text(f"{process.pid}\n")
        except OSError as error:
            raise DeployError(f"cannot start `kairos bridge` in {self._directory}: {error.strerror}.") from None
        return process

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
