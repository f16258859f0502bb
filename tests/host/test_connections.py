"""Closing the connections to one address, with real sockets on the loopback interface."""

from __future__ import annotations

import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

from kairos_core import Address
from kairos_sdk.host.connections import close_connections, kernel_lacks_closing


@pytest.mark.system
@pytest.mark.parametrize(
    ("host", "dialed"), [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("127.0.0.1", "::ffff:127.0.0.1")]
)
def test_only_connections_to_the_given_host_and_port_are_closed(host: str, dialed: str) -> None:
    with ExitStack() as stack:
        server, other_server = (
            stack.enter_context(socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=True))
            for _ in range(2)
        )
        port, other_port = server.getsockname()[1], other_server.getsockname()[1]
        targets = [(dialed, port), (dialed, port), ("127.0.0.2", port), (dialed, other_port)]
        clients = [stack.enter_context(socket.create_connection(target, timeout=5)) for target in targets]
        assert not kernel_lacks_closing()
        assert close_connections(Address(host, port)) == 2
        for client in clients[:2]:
            with pytest.raises(ConnectionAbortedError):
                client.recv(1)
        assert [client.send(b"x") for client in clients[2:]] == [1, 1]
        assert close_connections(Address(host, port)) == 0


def test_closing_connections_without_privileges_fails_and_logs_the_reason_once() -> None:
    script = """
import os, socket
from kairos_core import Address
from kairos_sdk.host.connections import close_connections
server = socket.create_server(("127.0.0.1", 0))
client = socket.create_connection(server.getsockname())
if os.getuid() == 0:
    os.setuid(65534)
print([close_connections(Address(*server.getsockname())) for _ in range(2)], client.send(b"x"))
"""
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert result.stdout == "[0, 0] 1\n"
    assert result.stderr.count("cannot close stale TCP connections") == 1


def test_closing_connections_does_not_resolve_host_names(caplog: pytest.LogCaptureFixture) -> None:
    assert close_connections(Address("master.example", 6443)) == 0
    assert "'master.example' is not an IP address" in caplog.text
