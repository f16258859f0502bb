"""Finds a cluster's bridge, or starts one in the background. `kairos_app.cli.bridges.idle_bridge` is the bridge's side.

Commands and a bridge that was started on demand share these files in its run directory:

    start.lock   held by the one command that starts or stops the bridge
    alive.lock   held by the bridge until its process ends
    users.lock   touched by each command that needs the bridge, and shared by those that still run
    bridge.json  the bridge's version, and the path and digest of its cloud-config
    searching    exists until the bridge has the ledger of a node; contains the reason to expect that, if any
    waited       touched by each command that has waited in vain for that contact
    stop         asks the bridge to stop. A busy bridge refuses by deleting it, unless it contains "now"
"""

from __future__ import annotations

import errno
import hashlib
import json
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPException
from pathlib import Path

from kairos_app.api.agent_address import Endpoint, bridge_sockets, on_demand_directory
from kairos_app.api.clusters import VARIABLE, Cluster, file_digest
from kairos_core.errors import ControlError
from kairos_core.system.files import lock, make_private_directory
from kairos_core.version import __version__, version_numbers
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.system.processes import start_detached

IDLE_VARIABLE = "KAIROS_BRIDGE_IDLE"
"""The environment variable with the seconds after which an unused bridge stops. 0 means never."""

START_TIMEOUT = 90.0
"""Seconds that a bridge may take to start on a busy machine."""

STOP_TIMEOUT = 20.0
"""Seconds that a bridge may take to stop on a busy machine."""

RETRY_AFTER = 10.0
"""Seconds without a waiting command after which the next one waits its whole time again: the network may be back. It
is not 0 because kubectl runs `kairos credential` several times before it gives up."""

QUIET_TIME = 2.0
"""Seconds before a command says why it waits."""

POLL = 0.02

_OTHER_NETWORK = ("KAIROS_TOKEN", "EDGEVPNTOKEN")
"""Variables that would make the bridge join another network than that of its file."""


class OnDemandBridge:
    """The place of a network's bridge that starts on demand. It may not be running."""

    def __init__(self, network: str, network_id: str) -> None:
        digest = hashlib.sha256(f"{network} {network_id}".encode()).hexdigest()
        self.directory = on_demand_directory(os.environ) / digest[:8]  # short, as a socket's path must be
        self._endpoint = Endpoint.parse(f"unix://{self.directory / 'api.sock'}")

    @property
    def is_on_demand(self) -> bool:
        """Whether a bridge that was started on demand is running."""
        if not os.path.exists(self.directory):
            return False
        with suppress(OSError), closing(self._endpoint.connection(1.0)) as connection:
            make_private_directory(self.directory.parent)  # in /tmp, it could have another user's socket
            connection.connect()
            return True
        return False

    def stop(self) -> None:
        """Stop the bridge if it was started on demand, even if it is in use. Raises ControlError."""
        if self.is_on_demand:
            with _locked(self.directory):
                self._ask_to_stop("now")

    def _ask_to_stop(self, when: str) -> None:
        request = self.directory / "stop"
        request.write_text(when)
        if not _wait(lambda: not request.exists() or self._has_ended(), STOP_TIMEOUT):
            raise ControlError(f"the bridge does not stop. End the process `kairos bridge --run-dir={self.directory}`.")

    def _has_ended(self) -> bool:
        # A new bridge listens before it takes the lock, and one that stops keeps the lock for longer.
        return not is_held(self.directory / "alive.lock") and not self.is_on_demand


class ClusterBridge(OnDemandBridge):
    """Any bridge of a cluster on this machine. The constructor raises KairosError if the cluster's file is invalid."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._network = cluster.network()
        super().__init__(*self._network)
        self.has_started = False
        """Whether this object has started the bridge."""
        self._user_locks: list[int] = []

    @property
    def state_files(self) -> tuple[Path, ...]:
        """The files that change when a bridge that was started on demand is outdated, searches, or is asked to stop."""
        return tuple(self.directory / name for name in ("bridge.json", "searching", "stop"))

    def find(self) -> str | None:
        """Return the API endpoint of the cluster's running bridge, or None. Starts nothing."""
        return str(self._endpoint) if self.is_on_demand else self._find_other()

    def ensure_running(self, *, stays: bool = False) -> str:
        """Return the API endpoint of the cluster's bridge, and start one if none runs. Raises ControlError.

        The bridge does not become idle until this process ends or calls `release`. With `stays`, a new one never does.
        """
        if not self.is_on_demand and (other := self._find_other()):
            return other
        with _locked(self.directory):
            if self.is_on_demand and self.is_outdated():
                self._ask_to_stop("when unused")
            self._user_locks.append(hold(self.directory / "users.lock"))
            if not self.is_on_demand:
                self._start(stays=stays)
        return str(self._endpoint)

    def release(self) -> bool:
        """Stop using the bridge, and stop it if this object has started it. Raises ControlError.

        Return False if the bridge refuses, because it has other users or unfinished work. The call can be repeated.
        """
        while self._user_locks:
            os.close(self._user_locks.pop())
        if not self.has_started:
            return True
        with _locked(self.directory):
            self._ask_to_stop("when unused")
            return self._has_ended()

    def wait_for_nodes(self, timeout: float, listed_timeout: float = 0.0) -> bool:
        """Wait until the bridge has contact with a node. Return False after `timeout` seconds.

        While the bridge expects an answer from members that the DHT lists, or receives the ledger, wait for up to
        `listed_timeout` seconds, and say why on standard error.
        """
        began = time.monotonic()
        if self._has_just_given_up():
            timeout = 0.0
        said = ""
        while self.is_on_demand:
            try:
                reason = (self.directory / "searching").read_text()
            except OSError:
                break
            waited = time.monotonic() - began
            if waited >= timeout and (not reason or waited >= listed_timeout):
                with suppress(OSError):
                    (self.directory / "waited").touch()
                return False
            if reason not in ("", said) and waited > QUIET_TIME:
                said = reason
                sys.stderr.write(f"Waiting for the cluster {self.cluster.name}: {reason}\n")
            time.sleep(POLL)
        return True

    def _has_just_given_up(self) -> bool:
        try:
            return abs(time.time() - (self.directory / "waited").stat().st_mtime) < RETRY_AFTER
        except OSError:
            return False

    def _find_other(self) -> str | None:
        endpoints = (Endpoint.parse(f"unix://{path}") for path in bridge_sockets(os.environ))
        return next((str(each) for each in endpoints if bridged_network(each) == self._network), None)

    def is_outdated(self) -> bool:
        """Return True if the bridge that was started on demand has an older version, or a file that has changed."""
        try:
            version, file, digest = json.loads((self.directory / "bridge.json").read_bytes())
        except OSError, ValueError, TypeError:
            return True
        return bool(version_numbers(version) < version_numbers(__version__) or digest != file_digest(Path(file)))

    def _start(self, *, stays: bool) -> None:
        directory = self.directory
        file = self.cluster.file.absolute()
        log = self.directory / "bridge.log"
        _wait(lambda: not is_held(directory / "alive.lock"), STOP_TIMEOUT)  # the last one may still have the ports
        if (directory / "api.sock").exists():  # the last bridge was killed, and has left its ledger and files
            for state in directory.glob("bridge-*"):
                delete_tree(state, ignore_errors=True)
        (directory / "stop").unlink(missing_ok=True)
        (directory / "waited").unlink(missing_ok=True)
        (directory / "searching").write_text("")
        (directory / "bridge.json").write_text(json.dumps([__version__, str(file), file_digest(file)]))
        command = [sys.executable, "-P", "-m", "kairos_app.cli", "bridge", "--on-demand"]
        command += [f"--config={file}", f"--run-dir={directory}"]
        environment = {name: value for name, value in os.environ.items() if name not in _OTHER_NETWORK}
        environment |= {VARIABLE: self.cluster.name, **({IDLE_VARIABLE: "0"} if stays else {})}
        with log.open("wb") as stream:
            process = start_detached(command, stream, environment)
        _wait(lambda: self.is_on_demand or process.poll() is not None, START_TIMEOUT)
        if not self.is_on_demand:
            process.kill()
            process.wait()
            reason = "".join(log.read_text(errors="replace").splitlines()[-1:]).removeprefix("Error: ").rstrip(".")
            raise ControlError(f"the bridge did not start: {reason or 'it does not answer'}. See {log}")
        self.has_started = True


def outdate_bridges() -> None:
    """Let the next command restart each of this user's bridges that were started on demand, unless it is in use."""
    with suppress(OSError):
        for record in on_demand_directory(os.environ).glob("*/bridge.json"):
            record.unlink()


def bridged_network(endpoint: Endpoint) -> tuple[str, str] | None:
    """Return the `network_hash` and `network_id` of the bridge at a socket; None for an agent, or without an answer."""
    with suppress(OSError, HTTPException, ValueError, LookupError), closing(endpoint.connection(10.0)) as connection:
        connection.request("GET", "/api/v1/status")
        status = json.load(connection.getresponse())
        if status["me"]["kind"] == "operator":
            return status["network_hash"], status["network_id"]
    return None


def hold(path: Path) -> int:
    """Touch a file, and share a lock on it until this process ends or closes the result. Raises OSError."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    lock(descriptor, shared=True, wait=True)
    path.touch()
    return descriptor


def is_held(path: Path) -> bool:
    """Return True if a running process has called `hold` for this file."""
    with suppress(OSError), path.open("r+b") as file:
        try:
            lock(file.fileno())
        except BlockingIOError:
            return True
    return False


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    """Hold the lock for starting and stopping a bridge. Raises ControlError."""
    try:
        make_private_directory(directory.parent)
        make_private_directory(directory)
        with (directory / "start.lock").open("a") as file:
            lock(file.fileno(), wait=True)
            yield
    except OSError as error:
        advice = "Free some space there" if error.errno in (errno.ENOSPC, errno.EDQUOT) else "Check its owner"
        raise ControlError(f"cannot run a bridge in {directory}: {error.strerror}. {advice}.") from None


def _wait(is_done: Callable[[], bool], timeout: float) -> bool:
    deadline = time.monotonic() + timeout
    while not is_done():
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL)
    return True
