"""Finds the agent's API endpoint. All commands use the same search order."""

from __future__ import annotations

import errno
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

from kairos_app.api.clusters import known_clusters
from kairos_core.errors import ConfigError
from kairos_core.model import Address
from kairos_core.system import IS_LINUX, IS_WINDOWS, is_root, user_id
from kairos_sdk.system.directories import runtime_directory
from kairos_sdk.system.sockets import peer_credentials, unix_socket

DEFAULT_ENDPOINTS = ("unix:///run/kairos/api.sock", "http://127.0.0.1:8080")
"""The endpoints tried in this order when none is named: an agent's socket, then the port of `kairos bridge`."""

USER_RUNTIMES = Path("/run/user")
"""The parent of each user's $XDG_RUNTIME_DIR, which is named after the user ID. Source: pam_systemd(8)."""

VARIABLES = ("KAIROS_API", "EDGEVPN_API")
"""Environment variables that name an endpoint; the second is EdgeVPN's."""

AGENT_STATE = "/var/lib/kairos"
"""Has files once an agent has run on this machine."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """An address of the agent's API: a unix socket or a TCP address.

    Any user can listen on a port, or create a socket in /tmp. So the server must run as one of the `trusted_users`,
    unless the user has chosen the endpoint (`is_named`).
    """

    socket: str | None
    address: Address | None
    is_named: bool = field(default=False, compare=False)

    @classmethod
    def parse(cls, text: str) -> Endpoint:
        """Parse `unix:///PATH`, `/PATH`, `http://HOST:PORT` or `HOST:PORT`. Raises ConfigError."""
        if text.startswith(("unix://", "/")):
            path = text.removeprefix("unix://")
            if os.path.isabs(path) and "\0" not in path:
                return cls(path, None)
        elif not text.startswith("https:"):
            try:
                return cls(None, _address(text))
            except ValueError:
                pass
        shown = "an address with a login" if "@" in text else repr(text)
        raise ConfigError(f"{shown} is not a valid API endpoint: write unix:///PATH or http://HOST:PORT.")

    @property
    def is_loopback(self) -> bool:
        """True if the API endpoint is on this machine."""
        return self.address is None or self.address.is_loopback

    def connection(self, timeout: float) -> HTTPConnection:
        """Return an HTTP connection to this endpoint. The connection is not open yet."""
        if self.socket and IS_WINDOWS:
            from kairos_app.api.loopback import LoopbackConnection  # noqa: PLC0415 - nodes never need it

            return LoopbackConnection(self.socket, timeout)
        if self.socket:
            return _UnixConnection(self.socket, timeout, is_named=self.is_named)
        assert self.address is not None
        if self.is_named:
            return HTTPConnection(self.address.host, self.address.port, timeout=timeout)
        return _DefaultPortConnection(self.address.host, self.address.port, timeout=timeout)

    def __str__(self) -> str:
        return f"unix://{self.socket}" if self.socket else f"http://{self.address}"


def find_endpoints(explicit: str | None, environment: Mapping[str, str]) -> tuple[Endpoint, ...]:
    """Return the API endpoints to try, in order. --api overrides the environment, which overrides the defaults.

    An endpoint from --api or the environment is the only one tried. The socket of the user's own bridge, if it
    exists, comes before the port, where writes need a token. Raises ConfigError.
    """
    if named := named_endpoint(explicit, environment):
        return (replace(Endpoint.parse(named), is_named=True),)
    if not IS_LINUX:  # no agent runs there, and another user could serve the default endpoints
        return tuple(Endpoint(str(path), None) for path in user_sockets(environment))
    agent, port = map(Endpoint.parse, DEFAULT_ENDPOINTS)
    return agent, *(Endpoint(str(path), None) for path in user_sockets(environment)), port


def named_endpoint(explicit: str | None, environment: Mapping[str, str]) -> str | None:
    """Return the endpoint that --api or the environment names, if any."""
    return explicit or next(filter(None, (environment.get(name) for name in VARIABLES)), None)


def user_sockets(environment: Mapping[str, str]) -> list[Path]:
    """Return the existing API sockets of this user's bridge without root. Under sudo, include the calling user's."""
    directories = [user_run_directory(environment)]
    if (caller := environment.get("SUDO_UID", "")).isdecimal() and is_root():
        directories.append(USER_RUNTIMES / caller / "kairos")  # sudo removes $XDG_RUNTIME_DIR
    return [each / "api.sock" for each in dict.fromkeys(directories) if each and os.path.exists(each / "api.sock")]


def bridge_sockets(environment: Mapping[str, str]) -> list[Path]:
    """Return the API sockets of this user's bridges for all clusters. Under sudo, include the calling user's."""
    defaults = [Path("/run/kairos") if IS_LINUX and is_root() else runtime_directory(environment)]
    if (caller := environment.get("SUDO_UID", "")).isdecimal() and is_root():
        defaults.append(USER_RUNTIMES / caller / "kairos")
    directories: list[Path] = []
    for default in defaults:
        services = sorted(default.parent.glob("kairos-*")) if default.name == "kairos" else []  # never in /tmp
        directories += filter(_is_trusted, (default, *services))
        with suppress(OSError):
            directories += sorted(default.iterdir()) if _is_trusted(default) else []
    return [each / "api.sock" for each in directories if os.path.exists(each / "api.sock")]


def on_demand_directory(environment: Mapping[str, str]) -> Path:
    """Return the parent of the run directories of bridges that start on demand. /run/kairos belongs to the agent."""
    return Path("/run/kairos-on-demand") if IS_LINUX and is_root() else runtime_directory(environment)


def user_run_directory(environment: Mapping[str, str]) -> Path | None:
    """Return the socket directory for `kairos bridge` without root; None if the user has no runtime directory.

    Source: XDG Base Directory Specification, which calls a relative path invalid.
    """
    if not IS_LINUX:
        return runtime_directory(environment)
    return runtime_directory(environment) if os.path.isabs(environment.get("XDG_RUNTIME_DIR", "")) else None


def is_laptop() -> bool:
    """Return True if this machine has a cluster's file for `kairos bridge`, and no configuration of its own."""
    from kairos_core.host.files import read_documents  # noqa: PLC0415 - commands start faster without it

    try:
        return bool(known_clusters()) and not read_documents()
    except ConfigError:
        return False


def is_unconfigured() -> bool:
    """Return True if this computer has no cluster's file, and nothing suggests that it is meant to run an agent."""
    from kairos_core.host.files import read_documents  # noqa: PLC0415 - as above

    if os.environ.get("KAIROS_TOKEN") or os.environ.get("EDGEVPNTOKEN"):
        return False
    try:
        has_run = os.path.isdir(AGENT_STATE) and bool(os.listdir(AGENT_STATE))
        return not (has_run or known_clusters() or read_documents())
    except ConfigError, OSError:  # only an agent has files that this user may not read
        return False


def trusted_users() -> set[int]:
    """Return the IDs of the users whose servers a command may use: root, this user, and the one who has run sudo."""
    caller = os.environ.get("SUDO_UID", "")
    if is_root() and caller.isdecimal():
        return {0, int(caller)}
    return {0, user_id()}


def port_owner(connection: HTTPConnection) -> int | None:
    """Return the ID of the user who listens on the local port of an open connection; None if that is unknown."""
    from kairos_app.api.socket_owner import listener_owner  # noqa: PLC0415 - most commands use a unix socket

    return listener_owner(*connection.sock.getpeername()[:2])


def _is_trusted(directory: Path) -> bool:
    """Return False for another user's directory, in which that user could replace a socket after it was checked."""
    with suppress(OSError):
        return directory.lstat().st_uid in trusted_users()
    return False


def _require_trusted(user: int | None) -> None:
    if user not in trusted_users():
        owner = "an unknown user" if user is None else f"another user, with the ID {user}"
        raise ConnectionRefusedError(errno.ECONNREFUSED, f"not used, because it belongs to {owner}")


def _address(text: str) -> Address:
    url = urlsplit(text if "://" in text else f"http://{text}")
    if url.scheme != "http" or not url.hostname or url.path.strip("/") or url.query or url.username:
        raise ValueError(text)
    return Address(url.hostname, url.port or 80 if "://" in text else url.port or 8080)


class _UnixConnection(HTTPConnection):
    def __init__(self, path: str, timeout: float, *, is_named: bool = False) -> None:
        super().__init__("localhost", timeout=timeout)
        self._path = path
        self._is_named = is_named

    def connect(self) -> None:
        self.sock = unix_socket()
        self.sock.settimeout(self.timeout)
        try:
            self.sock.connect(self._path)
            if not self._is_named:
                _require_trusted(peer_credentials(self.sock)[0])
        except OSError:
            self.close()
            raise


class _DefaultPortConnection(HTTPConnection):
    def connect(self) -> None:
        super().connect()
        try:
            _require_trusted(port_owner(self))
        except OSError:
            self.close()
            raise
