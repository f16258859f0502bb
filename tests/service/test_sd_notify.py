"""Notifications to systemd over NOTIFY_SOCKET."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from kairos_sdk.service.sd_notify import SOCKET_VARIABLE, Notifier


@pytest.fixture(params=["path", "abstract"])
def manager(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[str, socket.socket]]:
    """A fake systemd: the value of NOTIFY_SOCKET, and the receiving socket."""
    name = (
        str(tmp_path / "notify") if request.param == "path" else f"@kairos-test-{tmp_path.name}-{tmp_path.parent.name}"
    )
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(name.replace("@", "\0"))
        receiver.settimeout(5)
        yield name, receiver


def test_the_notifier_sends_ready_with_a_status_and_then_stopping(manager: tuple[str, socket.socket]) -> None:
    name, receiver = manager
    notifier = Notifier({SOCKET_VARIABLE: name})
    notifier.ready("node 12D3\nREADY=0")
    assert receiver.recv(4096) == b"READY=1\nSTATUS=node 12D3 READY=0"
    notifier.stopping()
    assert receiver.recv(4096) == b"STOPPING=1"


def test_child_processes_do_not_inherit_the_notify_socket() -> None:
    environment = {SOCKET_VARIABLE: "/run/systemd/notify", "PATH": "/bin"}
    Notifier(environment)
    assert environment == {"PATH": "/bin"}


@pytest.mark.parametrize("address", ["", "vsock:2:1234", "/nowhere/at/all", "/" + 200 * "x"])
def test_notifying_systemd_does_nothing_if_no_socket_is_listening(address: str) -> None:
    notifier = Notifier({SOCKET_VARIABLE: address} if address else {})
    notifier.ready("node")
    notifier.stopping()
