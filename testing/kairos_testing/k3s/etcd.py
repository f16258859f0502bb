"""etcd's client port: the gRPC methods that Kairos calls, answered from the fake's own database.

It speaks only as much HTTP/2 as Kairos' client needs: one request per connection, with literal headers.
Source: etcd-io/etcd, api/etcdserverpb/rpc.proto; k3s-io/k3s, pkg/etcd/etcd.go (listenClientURLs, setName).
"""

import hashlib
import os
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import suppress
from io import BufferedReader
from pathlib import Path
from urllib.parse import urlsplit

from kairos_sdk.datastore.grpc import encode, integers
from kairos_testing.database_files import encode_field
from kairos_testing.k3s.api import Api, ErrorAnswer
from kairos_testing.k3s.datastore import ETCD, STARTING_ETCD
from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.guest import is_guest
from kairos_testing.k3s.log import Fatal
from kairos_testing.k3s.network import bracketed, server_loopback

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_DATA = 0
_HEADERS = 1
_END_STREAM = 1
_END_HEADERS = 4
_PREFIX = 5  # of a message: whether it is compressed, and its length
_CHUNK = 16_000  # bytes of a snapshot per message, so that a message fits into one frame


def client_address(options: Options) -> tuple[str, int] | None:
    """Return the host and port for etcd's clients.

    Fakes outside a lab share the host's ports, so they have none without `--etcd-arg=listen-client-urls=URL`.
    """
    usual = "" if is_guest() else f"https://{bracketed(server_loopback(options))}:2379"
    url = urlsplit(options.component("etcd-arg", "listen-client-urls", usual).partition(",")[0])
    return (url.hostname, url.port) if url.hostname and url.port else None


def member_name(node: str) -> str:
    """Return the name of a node's member, which ends in eight random digits."""
    return f"{node}-{_member_id(node):08x}"


def peer_url(url: str) -> str:
    """Return a member's peer URL, derived from its API server URL."""
    return f"https://{bracketed(urlsplit(url).hostname or '')}:2380"


def _member_id(node: str) -> int:
    return int.from_bytes(hashlib.sha256(node.encode()).digest()[:4])


class EtcdPort:
    """The client port of one server's etcd. `server` is k3s' directory of that name."""

    def __init__(self, api: Api, server: Path) -> None:
        self._api = api
        self._database = server / ETCD
        tls = server / "tls/etcd"
        self._context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(tls / "server-ca.crt"))
        self._context.verify_mode = ssl.CERT_REQUIRED
        self._context.load_cert_chain(tls / "server-client.crt", tls / "server-client.key")

    def start(self, host: str, port: int) -> None:
        """Answer requests until the process ends. Raises Fatal."""
        listener = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            listener.bind((host, port))
        except OSError as error:
            reason = os.strerror(error.errno or 0).lower()
            raise Fatal(f"{STARTING_ETCD}listen tcp {bracketed(host)}:{port}: bind: {reason}") from None
        listener.listen()
        threading.Thread(target=self._accept, args=(listener,), daemon=True).start()

    def _accept(self, listener: socket.socket) -> None:
        while True:
            connection, _ = listener.accept()
            threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, plain: socket.socket) -> None:
        with (
            suppress(OSError),
            self._context.wrap_socket(plain, server_side=True, do_handshake_on_connect=False) as connection,
        ):
            connection.do_handshake()
            with connection.makefile("rb") as reader:
                if reader.read(len(_PREFACE)) != _PREFACE or not self._api.is_member:
                    return
                method, request = _read_request(reader)
                with suppress(ErrorAnswer):  # the status of an error is in the trailers, which Kairos does not decode
                    for answer in self._answers(method, request):
                        connection.sendall(_frame(_DATA, 0, len(answer).to_bytes(_PREFIX) + answer))
                connection.sendall(_frame(_HEADERS, _END_STREAM | _END_HEADERS, b""))
                reader.read()  # closing with unread data would reset the connection, and lose the answer

    def _answers(self, method: str, request: bytes) -> Iterator[bytes]:
        """Yield the messages of an answer, and none for an unknown method. Raises ErrorAnswer."""
        header = encode_field(1, encode(0, 0, self._api.store.revision + self._api.store.writes))
        members = self._api.store.members()
        match method.removeprefix("/etcdserverpb."):
            case "Maintenance/Snapshot":
                content = self._database.read_bytes()
                for start in range(0, len(content), _CHUNK):
                    yield encode_field(3, content[start : start + _CHUNK])
                yield encode_field(3, hashlib.sha256(content).digest())
            case "Maintenance/Status":
                yield header + encode(0, 0, self._database.stat().st_size)
            case "Maintenance/Defragment":
                yield header
            case "Maintenance/Alarm" | "KV/Compact" if self._api.has_quorum():
                yield header
            case "Cluster/MemberList":
                yield header + b"".join(encode_field(2, _member(name, url)) for name, url in members.items())
            case "Cluster/MemberRemove" if self._api.has_quorum():
                for name in members:
                    if _member_id(name) == integers(request).get(1):
                        self._api.remove_member(name)
                        yield header


def _member(node: str, url: str) -> bytes:
    name = encode_field(2, member_name(node).encode())
    return encode(_member_id(node)) + name + encode_field(3, peer_url(url).encode())


def _read_request(reader: BufferedReader) -> tuple[str, bytes]:
    """Return the method and the message of a request. Raises OSError."""
    method = ""
    while len(head := reader.read(9)) == 9:
        payload = reader.read(int.from_bytes(head[:3]))
        if head[3] == _HEADERS:
            value = payload.partition(b":path")[2]  # its length, and then its text
            method = value[1 : 1 + int.from_bytes(value[:1])].decode(errors="replace")
        elif head[3] == _DATA:
            return method, payload[_PREFIX:]
    raise ConnectionResetError


def _frame(kind: int, flags: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + (1).to_bytes(4) + payload
