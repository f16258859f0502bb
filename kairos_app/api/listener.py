"""Opens the sockets of the API: a unix socket for this machine's root, TCP, or a socket that systemd passed."""

from __future__ import annotations

import os
import socket
import stat
import sys
from collections.abc import MutableMapping
from contextlib import closing, suppress
from pathlib import Path

from kairos_core.errors import ControlError
from kairos_sdk.system.sockets import unix_socket

_BACKLOG = 64
_SYSTEMD_FIRST = 3  # sd_listen_fds(3): passed sockets begin at descriptor 3


def unix_listener(path: Path, user: int | None = None) -> socket.socket:
    """Listen on a unix socket with mode 0600, replacing a stale one. Creates a missing directory with mode 0700.

    Root can give the socket to another `user`, who may then pass through its directory, but not list or change it.
    Raises ControlError when another process serves it, or when it is not a socket.
    """
    _remove_stale(path)
    sock = unix_socket()
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        sock.bind(str(path))
        path.chmod(0o600)  # before listen(), so that no client can connect earlier
        if user is not None and sys.platform != "win32":
            os.chown(path, user, -1)
            path.parent.chmod(0o711)
        sock.listen(_BACKLOG)
    except OSError as error:
        sock.close()
        raise ControlError(f"cannot listen on {path}: {_reason(error)}. Give the API another path.") from None
    return sock


def tcp_listener(host: str, port: int, *, advice: str = "") -> socket.socket:
    """Listen on a TCP address. Raises ControlError, whose message ends with `advice` if that is given."""
    try:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        return socket.create_server((host, port), family=family, backlog=_BACKLOG)
    except (OSError, OverflowError) as error:
        advice = advice or "Stop the process that uses the port, or give the API another address."
        raise ControlError(f"cannot listen on {host}:{port}: {_reason(error)}. {advice}") from None


def inherited_listener(environment: MutableMapping[str, str]) -> socket.socket | None:
    """Return the socket from systemd's socket activation, or None (sd_listen_fds(3)).

    Removes the environment variables, so that child processes do not use the socket. Raises ControlError if more than
    one socket was passed, or one that is not listening.
    """
    if environment.get("LISTEN_PID") != str(os.getpid()):
        return None
    count = environment.pop("LISTEN_FDS", "0")
    del environment["LISTEN_PID"]
    environment.pop("LISTEN_FDNAMES", None)
    if count != "1":
        raise ControlError(f"systemd passed {count} sockets for the API, expected 1: fix the .socket unit.")
    sock = socket.socket(fileno=_SYSTEMD_FIRST)
    if not sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
        raise ControlError("the socket that systemd passed does not listen: use ListenStream in the .socket unit.")
    sock.set_inheritable(False)
    return sock


def remove_socket(path: Path, identity: os.stat_result) -> None:
    """Delete the API's unix socket file, unless another agent has replaced it with its own."""
    with suppress(OSError):
        if os.path.samestat(path.lstat(), identity):
            path.unlink()


def _remove_stale(path: Path) -> None:
    try:
        mode = path.lstat().st_mode
    except OSError:
        return  # no file; bind() will report any problem with the directory
    if not stat.S_ISSOCK(mode):
        raise ControlError(f"cannot listen on {path}: it is not a socket. Move it away, or give another path.")
    if _is_served(path):
        raise ControlError(
            f"cannot listen on {path}: another agent answers on this socket. Stop that agent, or choose another path."
        )
    path.unlink(missing_ok=True)


def _is_served(path: Path) -> bool:
    with closing(unix_socket()) as probe:
        probe.settimeout(1)
        try:
            probe.connect(str(path))
        except ConnectionRefusedError, FileNotFoundError:
            return False
        except OSError:
            return True  # full backlog or no permission: assume that a server is running
    return True


def _reason(error: Exception) -> str:
    return getattr(error, "strerror", None) or str(error)
