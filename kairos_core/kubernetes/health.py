"""Checks the health of the Kubernetes API server (with the admin certificate) and of the kubelet (over plain HTTP)."""

from __future__ import annotations

import asyncio
import json
import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache

from kairos_core.host.linux import memfd_create
from kairos_core.kubernetes.credentials import Credentials, parse_kubeconfig

HEALTH_TIMEOUT = 5.0
"""Timeout of one request, in seconds. A healthy local server needs milliseconds, a busy one a second. A server whose
etcd has no quorum reports that after 4 s (two checks of 2 s); with a lower timeout it would seem unreachable."""

MAX_ANSWER = 8 << 20
"""Maximum bytes in a response. A list of the names of 5,000 nodes has about 6 MiB."""

# Request only metadata if the server supports that (Kubernetes >= 1.15), otherwise whole objects.
NAMES = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json"


@dataclass(frozen=True, slots=True)
class ServerHealth:
    """The health of an API server: why it is not ready ("" if it is), and the names of the cluster's nodes."""

    trouble: str = ""
    nodes: tuple[str, ...] = ()


async def server_health(kubeconfig: str) -> ServerHealth:
    """Check the API server named in an admin kubeconfig. Connection and file errors are returned, not raised."""
    try:
        credentials = parse_kubeconfig(kubeconfig)
        answer = await readiness(credentials)
        nodes = await node_names(credentials) if answer == "ok" else ()
    except (OSError, ValueError) as error:
        return ServerHealth(silence(error))
    return ServerHealth("" if answer == "ok" else f"the API server is not ready: {answer}", nodes)


def silence(error: Exception) -> str:
    """Return the message for an API server that does not answer, with the reason."""
    return f"the API server is unreachable ({str(error) or f'no answer within {HEALTH_TIMEOUT:.0f} s'})"


async def ask_server(credentials: Credentials, path: str, accept: str = NAMES) -> tuple[int, str]:
    """Return the status code and text of the API server's answer. Raises OSError or TimeoutError."""
    return await request_server(credentials, f"GET {path}", {"Accept": accept})


async def request_server(
    credentials: Credentials, request: str, headers: Mapping[str, str], body: str = ""
) -> tuple[int, str]:
    """Send a request (`METHOD PATH`) to the API server; return status code and text. Raises OSError or TimeoutError."""
    context = _context(credentials)
    fields = {"Host": f"{credentials.host}:{credentials.port}", "Content-Length": len(body.encode()), **headers}
    head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    async with asyncio.timeout(HEALTH_TIMEOUT):
        reader, writer = await asyncio.open_connection(
            credentials.host, credentials.port, ssl=context, server_hostname=credentials.host
        )
        return await _ask(reader, writer, f"{request} HTTP/1.0\r\n{head}\r\n{body}")


async def readiness(credentials: Credentials) -> str:
    """Return "ok", or a description of the API server's failing readiness checks. Raises OSError or TimeoutError."""
    status, text = await ask_server(credentials, "/readyz")
    if status == 200:
        return "ok"
    failed = [line[3:].split(" ")[0] for line in text.splitlines() if line.startswith("[-]")]
    others = [name for name in failed if not name.startswith("poststarthook/")]  # those are startup steps
    return f"waiting for {', '.join(others)}" if others else "it is starting" if failed else f"status {status}"


async def ask_kubelet(port: int) -> bool:
    """Return True if the kubelet on this machine is healthy."""
    try:
        status, _ = await ask_local(port, "/healthz")
    except (OSError, ValueError):
        return False
    return status == 200


async def ask_local(port: int, path: str) -> tuple[int, str]:
    """Return the status code and text of a plain HTTP server on 127.0.0.1. Raises OSError or TimeoutError."""
    async with asyncio.timeout(HEALTH_TIMEOUT):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        return await _ask(reader, writer, f"GET {path} HTTP/1.0\r\nHost: 127.0.0.1:{port}\r\n\r\n")


async def node_names(credentials: Credentials) -> tuple[str, ...]:
    """Return the names of the cluster's nodes; empty if the server rejects the request. Raises OSError."""
    status, text = await ask_server(credentials, "/api/v1/nodes")
    if status != 200:
        return ()
    try:
        return tuple(sorted(str(item["metadata"]["name"]) for item in json.loads(text)["items"]))
    except (ValueError, KeyError, TypeError):
        return ()


async def _ask(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, request: str) -> tuple[int, str]:
    """Send an HTTP/1.0 request, whose response is not chunked and ends when the connection closes."""
    try:
        writer.write(request.encode())
        answer = bytearray()
        while len(answer) < MAX_ANSWER and (part := await reader.read(1 << 16)):
            answer += part
    finally:
        writer.transport.abort()  # no need for a TLS shutdown
    head, _, body = bytes(answer).partition(b"\r\n\r\n")
    words = head.split(b" ", 2)
    if len(words) < 2 or not words[1].isdigit():
        raise OSError("the API server's answer is not HTTP")
    return int(words[1]), body.decode(errors="replace")


@lru_cache(maxsize=4)
def _context(credentials: Credentials) -> ssl.SSLContext:
    context = ssl.create_default_context(cadata=credentials.authority)
    # Kubernetes CA certificates lack extensions that OpenSSL's strict mode (the default since Python 3.13) requires.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    # load_cert_chain reads only files, and the key must not be written to disk.
    descriptor = memfd_create("client-certificate")
    with open(descriptor, "w") as memory:
        memory.write(credentials.client)
        memory.flush()
        context.load_cert_chain(f"/proc/self/fd/{descriptor}")
    return context
