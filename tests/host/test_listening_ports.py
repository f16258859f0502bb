"""Finding the process that uses a port, in the real /proc and in fake ones."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest

from kairos_core import Finding, Severity
from kairos_sdk.host.listening_ports import Port, check_ports
from kairos_testing.ports import free_port

API = Port("tcp", 6443, "the Kubernetes API", "set --https-listen-port in k3s.args")
HEAD = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n"


class Proc:
    """A fake /proc directory."""

    def __init__(self, root: Path) -> None:
        self.root, self._inode = root, 100
        (root / "proc/net").mkdir(parents=True)

    def process(self, pid: int, command: str, parent: int = 1, name: str = "") -> None:
        folder = self.root / f"proc/{pid}"
        (folder / "fd").mkdir(parents=True)
        (folder / "cmdline").write_text(command.replace(" ", "\0") + "\0")
        (folder / "stat").write_text(f"{pid} ({name or command.split(maxsplit=1)[0]}) S {parent} {pid} 0 0")

    def socket(self, table: str, port: int, *pids: int, state: str = "0A", address: str = "00000000") -> None:
        self._inode += 1
        file = self.root / "proc/net" / table
        before = file.read_text() if file.exists() else HEAD
        row = f"   0: {address}:{port:04X} 00000000:0000 {state} 00000000:00000000 00:00000000 00000000     0        0"
        file.write_text(f"{before}{row} {self._inode} 1 0000000000000000 100 0 0 10 0\n")
        for pid in pids:
            (self.root / f"proc/{pid}/fd/{self._inode}").symlink_to(f"socket:[{self._inode}]")


@pytest.fixture
def proc(tmp_path: Path) -> Proc:
    return Proc(tmp_path)


def examined(proc: Proc, *ports: Port, must: bool = True) -> Finding:
    return check_ports("ports", ports or (API,), {"k3s"}, proc.root, must=must)


def test_a_port_without_a_listener_is_reported_as_free(proc: Proc) -> None:
    proc.process(7, "nginx")
    proc.socket("tcp", 80, 7)
    proc.socket("tcp", 6443, 7, state="01")  # a connection
    proc.socket("udp", 6443, 7)
    found = examined(proc)
    assert (found.verdict, found.message) == (Severity.OK, "TCP 6443: free, or in use by Kairos")


@pytest.mark.parametrize("table", ["tcp", "tcp6"])
def test_the_process_that_uses_a_port_is_named_without_its_arguments(proc: Proc, table: str) -> None:
    proc.process(7, "nginx --password=hush")
    proc.socket(table, 6443, 7)
    found = examined(proc)
    assert found.verdict is Severity.WRONG
    assert found.message == "TCP 6443, needed for the Kubernetes API, is held by nginx (process 7)"
    assert found.remedy == "stop nginx, or set --https-listen-port in k3s.args"


@pytest.mark.parametrize(
    "command",
    [
        "/usr/local/bin/k3s server",
        "/usr/bin/python3 -P /usr/bin/k3s server",
        "python -m x.k3s server",
        "/usr/local/bin/k3s\0server\0\0",
    ],
)
def test_a_port_used_by_our_own_process_is_not_a_conflict(proc: Proc, command: str) -> None:
    proc.process(7, command)
    proc.socket("tcp6", 6443, 7)
    assert examined(proc).verdict is Severity.OK


def test_ports_used_by_kubernetes_child_processes_are_not_reported_as_conflicts(proc: Proc) -> None:
    proc.process(1, "k3s server", parent=0)
    proc.process(7, "k3s server")
    proc.process(8, "sh -c x", parent=7)
    proc.process(9, "kube-apiserver", parent=8)
    proc.process(10, "nginx")
    proc.socket("tcp", 6443, 9)
    assert examined(proc).verdict is Severity.OK
    proc.socket("tcp6", 6443, 10)
    found = examined(proc)
    assert "nginx (process 10)" in found.message
    assert "apiserver" not in found.message


def test_a_socket_shared_with_our_process_is_not_a_conflict(proc: Proc) -> None:
    proc.process(7, "k3s server")
    proc.process(8, "worker")
    proc.socket("tcp", 6443, 7, 8)
    assert examined(proc).verdict is Severity.OK


@pytest.mark.parametrize(("user", "verdict"), [(0, Severity.WRONG), (1000, Severity.NOTE)])
def test_an_unidentified_process_on_a_port_is_an_error_only_when_run_as_root(
    proc: Proc, user: int, verdict: Severity, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: user)
    proc.socket("tcp", 6443)
    assert (examined(proc).verdict, "cannot be seen" in examined(proc).message) == (verdict, True)


def test_all_port_conflicts_are_reported_in_one_finding(proc: Proc) -> None:
    proc.process(7, "nginx")
    proc.socket("tcp", 6443, 7)
    proc.socket("udp", 51820, 7)
    vpn = Port("udp", 51820, "the VPN")
    found = examined(proc, vpn, API, Port("tcp", 9, "nothing"))
    assert found.message.index("TCP 6443") < found.message.index("UDP 51820")
    assert found.remedy.count("stop nginx") == 1
    assert examined(proc, vpn, must=False).verdict is Severity.NOTE


def test_missing_socket_tables_in_proc_are_not_an_error(tmp_path: Path) -> None:
    assert check_ports("ports", [API], {"k3s"}, tmp_path).verdict is Severity.OK


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_a_real_socket_is_found_with_its_process(kind: socket.SocketKind) -> None:
    with socket.socket(socket.AF_INET, kind) as held:
        held.bind(("127.0.0.1", free_port(kind)))  # not an ephemeral port, which another test might get next
        if kind is socket.SOCK_STREAM:
            held.listen()
        port = Port("tcp" if kind is socket.SOCK_STREAM else "udp", held.getsockname()[1], "a test")
        found = check_ports("ports", [port], {"nobody's"})
        assert f"(process {os.getpid()})" in found.message
    assert check_ports("ports", [port], {"nobody's"}).verdict is Severity.OK
