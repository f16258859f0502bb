"""Runs a command in a container of a pod, as `kubectl exec` does.

Each WebSocket message starts with the number of its channel. The channel 3 has the outcome, as a Status object.
Source: RFC 6455; k8s.io/kubelet, pkg/cri/streaming/remotecommand.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING
from urllib.parse import urlencode

from kairos_core.errors import EngineError
from kairos_core.kubernetes.api_requests import _context
from kairos_core.kubernetes.credentials import Credentials
from kairos_core.kubernetes.objects import Object, path_of
from kairos_core.model import Address

if TYPE_CHECKING:
    from kairos_sdk.kubernetes.client import KubernetesClient


PROTOCOLS = ("v5.channel.k8s.io", "v4.channel.k8s.io")
"""An API server may have version 5 turned off. Versions before 4 do not report the exit code."""

PIECE = 1 << 15
"""Bytes that are read at once."""

PAUSE = 0.02
"""Seconds between two reads. A command that prints without end is slowed down, and cannot keep the agent busy."""

MAX_STATUS = 1 << 16
"""Bytes of the outcome that are kept. It normally has 200."""

MAX_OUTPUT = 1 << 16
"""Bytes of the standard output that are kept."""

_OUTPUT_CHANNEL = 1
_STATUS_CHANNEL = 3


async def run_in_pod(client: KubernetesClient, pod: Object, container: str, command: Sequence[str]) -> int:
    """Run a command without input, discard its output, and return its exit code.

    The caller sets a timeout. Kubernetes cannot stop the command, so it may continue after a cancellation.
    Raises EngineError. Kubernetes' own messages can quote the command and its secrets, so no error repeats them.
    """
    query = {"container": container, "command": list(command), "stderr": "true"}  # the API requires one stream
    code, _ = await _execute(client, pod, query)
    return code


async def read_from_pod(client: KubernetesClient, pod: Object, container: str, command: Sequence[str]) -> str:
    """Like `run_in_pod`, but return the first 64 KiB of the standard output. Any exit code but 0 raises EngineError."""
    code, output = await _execute(client, pod, {"container": container, "command": list(command), "stdout": "true"})
    if code:
        raise EngineError(f"the command has exited with {code}")
    return output.decode(errors="replace")


async def _execute(client: KubernetesClient, pod: Object, query: Object) -> tuple[int, bytes]:
    path = path_of("Pod", pod["metadata"]["namespace"], pod["metadata"]["name"])
    status = bytearray()
    output = bytearray()
    try:
        async with aclosing(_pieces(client._credentials, f"{path}/exec?{urlencode(query, doseq=True)}")) as pieces:
            async for channel, data in pieces:
                if channel == _STATUS_CHANNEL and len(status) < MAX_STATUS:
                    status += data
                elif channel == _OUTPUT_CHANNEL:
                    output += data[: MAX_OUTPUT - len(output)]
    except OSError as error:
        if not status:
            raise EngineError(f"the connection to the API server failed: {error.strerror or error}") from None
    return _exit_code(bytes(status)), bytes(output)


async def _pieces(credentials: Credentials, target: str) -> AsyncGenerator[tuple[int, bytes]]:
    """Yield each part of a message with its channel, until the server closes. Raises EngineError or OSError."""
    from wsproto import ConnectionType, WSConnection, events  # noqa: PLC0415 - most agents never need it
    from wsproto.utilities import ProtocolError  # noqa: PLC0415

    host = str(Address(credentials.host, credentials.port))
    connection = WSConnection(ConnectionType.CLIENT)
    reader, writer = await asyncio.open_connection(credentials.host, credentials.port, ssl=_context(credentials))
    channel = None
    try:
        writer.write(connection.send(events.Request(host, target, subprotocols=list(PROTOCOLS))))
        while received := await reader.read(PIECE):
            connection.receive_data(received)
            for event in connection.events():
                if isinstance(event, events.RejectConnection):
                    raise EngineError(f"the API server refuses to run it, with status {event.status_code}")
                if isinstance(event, events.CloseConnection):
                    return
                if isinstance(event, events.Ping):
                    writer.write(connection.send(event.response()))
                if isinstance(event, events.BytesMessage):
                    data = bytes(event.data)
                    if channel is None and data:
                        channel = data[0]
                        data = data[1:]
                    if channel is not None:
                        yield channel, data
                    if event.message_finished:
                        channel = None
            await asyncio.sleep(PAUSE)
    except ProtocolError:
        raise EngineError("the API server's answer is not a valid WebSocket stream") from None
    finally:
        writer.transport.abort()


def _exit_code(status: bytes) -> int:
    """Return the exit code in a Status object. Raises EngineError if it has none."""
    if not status:
        raise EngineError("the connection to the container ended before the command did")
    with suppress(ValueError, LookupError, TypeError, AttributeError, RecursionError):
        outcome = json.loads(status)
        if outcome["status"] == "Success":
            return 0
        for cause in outcome["details"]["causes"]:
            if cause.get("reason") == "ExitCode":
                return int(cause["message"])
    raise EngineError("Kubernetes cannot start it. The container may lack the program, or may have stopped")
