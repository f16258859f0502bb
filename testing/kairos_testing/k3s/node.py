"""The part of k3s that every node runs: its name, password and address, and the kubelet's health."""

from __future__ import annotations

import http.server
import os
import secrets
import socket
import threading
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kairos_testing.k3s import START_TIME_FILE
from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.log import Fatal, log
from kairos_testing.k3s.network import bracketed, kubelet_loopback, node_addresses
from kairos_testing.k3s.pair import write_private
from kairos_testing.k3s.store import Heartbeat

HEALTH_AGAIN = 5.0
"""Seconds until the kubelet retries binding its health port while another process uses it."""


@dataclass(frozen=True, slots=True)
class Places:
    """The k3s paths under the fake's root directory."""

    root: Path
    data: Path

    @classmethod
    def of(cls, options: Options, environment: Mapping[str, str]) -> Places:
        root = Path(environment.get("KAIROS_STAND_IN_ROOT") or "/")
        return cls(root, Path(options.value("data-dir") or root / "var/lib/rancher/k3s"))

    @property
    def kubeconfig(self) -> Path:
        return self.root / "etc/rancher/k3s/k3s.yaml"


def wait_for_start_time(places: Places, stop: threading.Event) -> None:
    """Wait for the time that `set_start_time` has given this machine, or until `stop` is set."""
    with suppress(FileNotFoundError):
        # In virtual time, only this clock of the fake counts the time that a test skips.
        end = time.clock_gettime(time.CLOCK_BOOTTIME) + float((places.root / START_TIME_FILE).read_text())
        while (left := end - time.clock_gettime(time.CLOCK_BOOTTIME)) > 0 and not stop.is_set():
            stop.wait(min(left, 1.0))


def heartbeat_of(options: Options, places: Places, roles: tuple[str, ...]) -> Heartbeat:
    """Build the heartbeat message of this node. Raises Fatal for a node address that k3s would reject."""
    name = options.value("node-name") or socket.gethostname().lower()
    if options.is_set("with-node-id"):
        name = f"{name}-{_kept_secret(places.root / 'etc/rancher/node/id', 4)}"
    password = _kept_secret(places.root / "etc/rancher/node/password", 16)
    address = (node_addresses(options) or [_first_address()])[0]
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            socket.inet_pton(family, address)
        except OSError:
            continue
        labels = tuple(options.values("node-label"))
        return Heartbeat(name, password, address, roles, labels, tuple(options.values("node-taint")))
    raise Fatal(f"Error: invalid node-ip: invalid ip format '{address}'")


def _kept_secret(path: Path, size: int) -> str:
    if not path.exists():
        write_private(path, secrets.token_hex(size))
    return path.read_text().strip()


def _first_address() -> str:
    """Return the source address of the default route; no packet is sent."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("192.0.2.1", 9))
        except OSError:
            return "127.0.0.1"
        return str(probe.getsockname()[0])


def serve_kubelet_health(options: Options) -> None:
    """Answer /healthz on port 10248 of the loopback address in the family of the node's first address.

    A free port is open when this returns, and so before any later line of the log.
    """
    port = int(options.component("kubelet-arg", "healthz-port", "10248"))
    host = options.component("kubelet-arg", "healthz-bind-address", kubelet_loopback(options))
    threading.Thread(target=_serve_health, args=(host, port, _open_health_port(host, port)), daemon=True).start()


def serve_registry(address: str, ports: Iterable[int]) -> None:
    """Listen on the ports of the embedded registry, which has no images. A port that is in use is only logged."""
    for port in ports:
        try:
            server = _open_port(address, port)
        except OSError as error:
            log("warning", f"Failed to start the embedded registry on port {port}: {error.strerror}")
        else:
            threading.Thread(target=server.serve_forever, daemon=True).start()


def _open_port(host: str, port: int) -> http.server.ThreadingHTTPServer:
    kind = _Ipv6Server if ":" in host else http.server.ThreadingHTTPServer
    return kind((host, port), _Health)


def _open_health_port(host: str, port: int) -> http.server.ThreadingHTTPServer | None:
    """Return a server on the port. If the port is in use, log that and return None."""
    try:
        return _open_port(host, port)
    except OSError as error:
        reason = f"listen tcp {bracketed(host)}:{port}: bind: {os.strerror(error.errno or 0).lower()}"
        log("error", f"Failed to start healthz server: {reason}")
        return None


def _serve_health(host: str, port: int, server: http.server.ThreadingHTTPServer | None) -> None:
    """Serve /healthz forever. While the port is in use, retry (cmd/kubelet/app/server.go)."""
    while server is None:
        time.sleep(HEALTH_AGAIN)
        server = _open_health_port(host, port)
    server.serve_forever()


class _Ipv6Server(http.server.ThreadingHTTPServer):
    address_family = socket.AF_INET6


class _Health(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"  # like the kubelet, it keeps connections
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        found = self.path.split("?")[0] == "/healthz"
        self.send_response(200 if found else 404)
        body = b"ok" if found else b"404 page not found\n"
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """Log nothing, since the kubelet logs no health checks."""

    def handle(self) -> None:
        with suppress(ConnectionError):  # a client may give up at any time
            super().handle()


def notify_systemd() -> None:
    """Tell systemd that this service is ready (Type=notify). Source: sd_notify(3)."""
    address = os.environ.get("NOTIFY_SOCKET")
    if address:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
            channel.sendto(b"READY=1\n", address.replace("@", "\0", 1) if address[0] == "@" else address)
