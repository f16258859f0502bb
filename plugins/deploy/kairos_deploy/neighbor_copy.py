"""The program with which a machine passes the staged files of k3s to its neighbor. See `k3s_copies`.

A machine runs this text in the directory of the files, with Kairos' Python, because it may lack this plugin. The task
comes as JSON on standard input. The files can include private images, so TLS uses a key that only the two ends have.
"""

import hashlib
import json
import os
import socket
import ssl
import sys
import time
from contextlib import suppress
from typing import Any

CONNECT_TIMEOUT = 2.0
"""Seconds for which a firewall that drops the connection delays the copy from the laptop."""

SILENCE = 60.0
"""Seconds without a connection, or without further bytes, after which both ends give up."""

PIECE = 1 << 18
POLL = 0.02

Task = dict[str, Any]


def offer(task: Task) -> None:
    """Print a port, and send the files there once, in the background. They may still be arriving."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.set_psk_server_callback(lambda _: bytes.fromhex(task["key"]))
    listener = socket.create_server((task["address"], 0), family=_family(task))
    print(listener.getsockname()[1], flush=True)  # noqa: T201
    if sys.platform == "win32" or os.fork():
        return
    os.setsid()
    nothing = os.open(os.devnull, os.O_RDWR)
    for descriptor in (0, 1, 2):  # ssh waits until they are closed
        os.dup2(nothing, descriptor)
    with listener:
        connection = _accept(listener, context)
    with connection:
        connection.settimeout(SILENCE)
        for name, size, _ in task["files"]:
            _send(connection, name, size)


def _accept(listener: socket.socket, context: ssl.SSLContext) -> ssl.SSLSocket:
    """Return the first connection that has the key."""
    deadline = time.monotonic() + SILENCE
    while (remaining := deadline - time.monotonic()) > 0:
        listener.settimeout(remaining)
        connection, _ = listener.accept()
        connection.settimeout(CONNECT_TIMEOUT)
        with suppress(OSError):
            return context.wrap_socket(connection, server_side=True)
    raise TimeoutError


def _send(connection: ssl.SSLSocket, name: str, size: int) -> None:
    sent = 0
    deadline = time.monotonic() + SILENCE
    while sent < size:
        with suppress(FileNotFoundError), open(name, "rb") as file:
            file.seek(sent)
            while piece := file.read(min(PIECE, size - sent)):
                connection.sendall(piece)
                sent += len(piece)
                deadline = time.monotonic() + SILENCE
        if time.monotonic() > deadline:
            raise TimeoutError
        time.sleep(POLL)


def take(task: Task) -> None:
    """Receive the files from a machine in the same LAN. Raises OSError, also for a wrong hash."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # the hashes decide
    context.set_psk_client_callback(lambda _: ("kairos", bytes.fromhex(task["key"])))
    with socket.socket(_family(task)) as plain:
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_DONTROUTE, 1)  # a line behind a router may be slow or metered
        plain.settimeout(CONNECT_TIMEOUT)
        plain.connect((task["address"], task["port"]))
        plain.settimeout(SILENCE)
        with context.wrap_socket(plain) as connection:
            for name, size, digest in task["files"]:
                if _receive(connection, name, size) != digest:
                    raise OSError(f"{name} was damaged in transit")


def _receive(connection: ssl.SSLSocket, name: str, size: int) -> str:
    """Write a file, and return its SHA-256."""
    digest = hashlib.sha256()
    with open(name, "wb", buffering=PIECE) as file:
        while remaining := size - file.tell():
            piece = connection.recv(min(PIECE, remaining))
            if not piece:
                raise ConnectionError("the other machine has closed the connection")
            digest.update(piece)
            file.write(piece)
    return digest.hexdigest()


def _family(task: Task) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in task["address"] else socket.AF_INET


if __name__ == "__main__":
    try:
        {"offer": offer, "take": take}[sys.argv[1]](json.load(sys.stdin))
    except OSError as error:
        sys.exit(error.strerror or str(error))
