"""Answers `kairos credential` without loading the application, which takes longer than kubectl itself.

After its checks, that command saves a shortcut: the state of the files and variables on which its result depends. While
that state is the same and the bridge reports no problem, the result is the same too. In any other case, the command
itself runs. A shortcut has no secret.

Each import here delays every kubectl command.
"""

import json
import os
import socket
import sys
import time
from contextlib import suppress
lazy from typing import Any

API_VERSION = "client.authentication.k8s.io/v1beta1"
"""Every kubectl knows this version; v1 needs 1.22."""

CALL_AGAIN = 60
"""Seconds after which a client that keeps running, such as k9s, calls again, and so restarts a stopped bridge."""

TIMEOUT = 1.0
"""Seconds for the bridge's answer. The command waits longer, and explains why."""

_VARIABLES = ("HOME", "SUDO_USER", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR")
_REQUEST = b"GET /api/v1/kubectl-port HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"


def exec_credential(status: dict[str, str]) -> str:
    """Return the text that kubectl reads, with a certificate and its key, or with a token."""
    expiry = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + CALL_AGAIN))
    status = {**status, "expirationTimestamp": expiry}
    return json.dumps({"apiVersion": API_VERSION, "kind": "ExecCredential", "status": status})


def shortcut_file(cluster: str) -> str:
    """Return the path of a cluster's shortcut."""
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return f"{cache}/kairos/clusters/{cluster}.shortcut"


def make_shortcut(bridge_socket: str, credential_file: str, other_files: list[str]) -> bytes:
    """Return the content of a shortcut. It ends with any change of these files, which need not exist."""
    files = [bridge_socket, credential_file, *other_files]
    return json.dumps({"files": files, "state": _state(files)}).encode()


def find_credential(cluster: str) -> str:
    """Return the output of `kairos credential`, or "" if the command itself must run."""
    with suppress(OSError, ValueError, LookupError, TypeError):
        shortcut = _read(shortcut_file(cluster))
        bridge_socket, credential_file = shortcut["files"][:2]
        if shortcut["state"] == _state(shortcut["files"]):
            saved = _read(credential_file)
            if time.time() < saved["renew_at"] and _is_connected(bridge_socket):
                return exec_credential(saved["status"])
    return ""


def _read(path: str) -> Any:
    with open(path, "rb") as file:
        return json.load(file)


def _state(files: list[str]) -> list[str]:
    """A socket with the same state still belongs to the bridge whose owner and version the command has checked."""
    return [*(os.environ.get(name, "") for name in _VARIABLES), __file__, *map(_state_of_file, files)]


def _state_of_file(path: str) -> str:
    try:
        found = os.stat(path)
    except FileNotFoundError:
        return ""
    return f"{found.st_ino} {found.st_size} {found.st_ctime_ns}"


def _is_connected(bridge_socket: str) -> bool:
    """Return True if the bridge forwards kubectl's port, and has no warning. The request also keeps it running."""
    if sys.platform == "win32":  # Python has no Unix sockets there
        return False
    with socket.socket(socket.AF_UNIX) as bridge:
        bridge.settimeout(TIMEOUT)
        bridge.connect(bridge_socket)
        bridge.sendall(_REQUEST)
        with bridge.makefile("rb") as stream:
            head, _, body = stream.read().partition(b"\r\n\r\n")
    return b"\nkairos-warning:" not in head.lower() and json.loads(body)["problem"] == ""
