"""The fake API server without TLS handshakes, for tests whose subject is not the connection.

Each write has a connection of its own, and a handshake costs ten times the CPU time of the request. So the test's own
process gets a pair of sockets instead. The server's port still accepts only TLS.
"""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from kairos_core.kubernetes import api_requests
from kairos_core.kubernetes.connections import Connection, Server
from kairos_core.kubernetes.credentials import parse_kubeconfig
from kairos_testing.k3s.in_process import serve_api


class _AdministratorSocket(socket.socket):
    """The server's end of a connection, as it is after the administrator's handshake."""

    def do_handshake(self) -> None:
        """Do nothing."""

    def setsockopt(self, *_: Any) -> None:
        """Ignore the options of TCP, which a pair of sockets refuses."""

    def getpeercert(self) -> dict[str, Any]:
        return {"subject": ((("commonName", "system:admin"),), (("organizationName", "system:masters"),))}


@contextmanager
def api_server(directory: Path) -> Iterator[str]:
    """Like the kit's `api_server`. Other processes, and clients with other credentials, still use TLS."""
    open_with_tls = Connection.open

    with serve_api(directory) as (listener, kubeconfig), pytest.MonkeyPatch.context() as patch:
        administrator = parse_kubeconfig(kubeconfig)

        async def open_connection(server: Server) -> Connection:
            if server.address != administrator.address or server.context is not api_requests._context(administrator):
                return await open_with_tls(server)
            ours, theirs = socket.socketpair()
            listener.process_request(_AdministratorSocket(fileno=theirs.detach()), ("127.0.0.1", 0))
            return Connection(*await asyncio.open_connection(sock=ours))

        patch.setattr(Connection, "open", open_connection)
        yield kubeconfig
