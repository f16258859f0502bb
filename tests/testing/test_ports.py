"""`free_port` returns unused ports, and does not repeat them."""

from __future__ import annotations

import socket
import subprocess
import sys

import pytest

from kairos_testing.ports import free_port


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_a_free_port_can_be_bound_and_is_not_returned_again(kind: socket.SocketKind) -> None:
    with socket.socket(socket.AF_INET, kind) as taken:
        taken.bind(("127.0.0.1", free_port(kind)))
        assert taken.getsockname()[1] not in {free_port(kind) for _ in range(100)}


def test_concurrent_processes_get_different_ports() -> None:
    source = "from kairos_testing.ports import free_port\nprint(*(free_port() for _ in range(60)))"
    asking = [subprocess.Popen([sys.executable, "-c", source], stdout=subprocess.PIPE, text=True) for _ in range(2)]
    ports = [port for process in asking for port in process.communicate(timeout=60)[0].split()]
    assert len(set(ports)) == len(ports) == 120
