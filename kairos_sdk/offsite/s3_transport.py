"""Sends the signed requests of the S3 client: within the speed limit, with a private CA, and through a proxy."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

import urllib3
from urllib3 import exceptions
from urllib3.connection import HTTPConnection, HTTPSConnection

from kairos_sdk.errors import OperationError
from kairos_sdk.host.http_client import connections_to
from kairos_sdk.host.linux import TCP_NOTSENT_LOWAT
from kairos_sdk.host.tls_trust import tls_context
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.pacing import Pacer
from kairos_sdk.offsite.s3_refusals import Refusal
from kairos_sdk.system.tcp_pacing import TcpPacer

TIMEOUT = 60.0
"""Seconds of silence after which a connection counts as dead."""

MAX_RESPONSE = 8 * 1024 * 1024
"""Bytes of a response that is not a file. A page of a listing has at most 4 MB."""

_SLICE = 64 * 1024
"""Bytes that are sent at once. Small slices keep a limited upload from filling the router's queue."""

_UNSENT = 256 * 1024
"""Bytes that may wait in the kernel. Even a slowed upload must send them within TIMEOUT, while we await the answer."""

_NOT_VALID_NOW = (9, 10)
"""OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED."""


class _Socket(ssl.SSLSocket):
    """Lets urllib3 read the response of a service that has refused an upload without reading it.

    urllib3 does so after a BrokenPipeError, but with TLS, a write to a closed connection raises another error.
    """

    def sendall(self, data: Any, flags: int = 0) -> None:
        try:
            super().sendall(data, flags)
        except (ssl.SSLEOFError, ssl.SSLZeroReturnError) as error:
            raise BrokenPipeError from error


class _PacedConnection(HTTPConnection):
    """A connection whose uploads give way to other traffic."""

    def connect(self) -> None:
        super().connect()
        connection = getattr(self.sock, "socket", self.sock)  # urllib3 wraps TLS within the TLS of a proxy
        pacer = TcpPacer(connection)
        if pacer.is_active:
            connection.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, _UNSENT)
            pacer.start_thread()


class _PacedTlsConnection(_PacedConnection, HTTPSConnection):
    pass


class _Pool(urllib3.HTTPConnectionPool):
    ConnectionCls = _PacedConnection


class _TlsPool(urllib3.HTTPSConnectionPool):
    ConnectionCls = _PacedTlsConnection


class Transport:
    """The client's connections. It follows no redirect, and repeats no request: a repeat needs a new signature."""

    def __init__(self, destination: Destination, pacer: Pacer) -> None:
        self.has_answered = False
        self._pacer = pacer
        self._connections = _connections(destination)
        self._connections.pool_classes_by_scheme = {"http": _Pool, "https": _TlsPool}

    def clear(self) -> None:
        self._connections.clear()

    def urlopen(self, method: str, url: str, redirect: bool = False, **options: Any) -> urllib3.BaseHTTPResponse:
        """Send a request. Raises Refusal, and the errors of urllib3."""
        body = options["body"]
        response = self._connections.urlopen(
            method,
            url,
            body=self._slices(body) if body else None,
            headers=options["headers"],
            redirect=redirect,
            retries=False,
            preload_content=False,
            decode_content=False,
        )
        self.has_answered = True
        is_success = response.status in (200, 204, 206)
        if is_success and not options["preload_content"]:
            return response
        try:
            data = response.read(MAX_RESPONSE, decode_content=True)
            if len(data) < MAX_RESPONSE:
                data += response.read(1, decode_content=True)  # only a further read notices a cut response
        finally:
            response.close()
            response.release_conn()
        # S3 sends the status of CompleteMultipartUpload before it knows the result.
        if not is_success or (method == "POST" and b"<Error>" in data):
            raise Refusal(response.status, response.headers, data)
        return urllib3.HTTPResponse(data, response.headers, response.status, preload_content=False)

    def _slices(self, body: bytes) -> Iterator[bytes]:
        for start in range(0, len(body), _SLICE):
            piece = body[start : start + _SLICE]
            yield piece
            self._pacer.sent(len(piece))


def is_interruption(error: Exception) -> bool:
    """Return True if a connection was established, and then broke or fell silent."""
    if isinstance(error, exceptions.SSLError):
        return isinstance(error.args[0], ssl.SSLEOFError)
    return isinstance(error, exceptions.ProtocolError | exceptions.ReadTimeoutError)


def is_unreachable(error: Exception) -> bool:
    """Return True if no connection was established, so that nothing was sent."""
    return isinstance(error, exceptions.ConnectTimeoutError | exceptions.NewConnectionError | exceptions.ProxyError)


def explain_connection(error: exceptions.HTTPError, endpoint: str) -> str:
    """Say why a connection has failed, and what to do. The error's own text may contain the proxy's password."""
    cause = error.args[0] if error.args else None
    if isinstance(cause, ssl.SSLCertVerificationError):
        advice = "Check the endpoint's name. If the service has a private CA, give that CA's certificate"
        if cause.verify_code in _NOT_VALID_NOW:
            advice = "Check this machine's clock, and the certificate's dates"
        return f"the certificate of {endpoint} is not trusted: {cause.verify_message.rstrip('.')}. {advice}"
    if isinstance(error, exceptions.ProxyError):
        return f"the proxy does not connect to {endpoint}. Check p2p.proxy, or HTTPS_PROXY, HTTP_PROXY and NO_PROXY"
    if is_interruption(error):
        return f"the connection to {endpoint} breaks. Check the network, and whether the service uses http or https"
    if isinstance(error, exceptions.SSLError):
        return f"the TLS handshake with {endpoint} has failed. If the service has no TLS, write the endpoint with http"
    if isinstance(error, exceptions.NameResolutionError):
        return f"the name of {endpoint} cannot be resolved. Check the network, the endpoint, and this machine's DNS"
    return f"{endpoint} cannot be reached. Check the network, its address and port, and that the service is running"


def _connections(destination: Destination) -> urllib3.PoolManager:
    endpoint = urlsplit(destination.endpoint)
    context = None
    if endpoint.scheme == "https":  # the certificate authorities take time to load
        context = _private_context(destination.ca) if destination.ca else tls_context()
        context.sslsocket_class = _Socket
    try:
        return connections_to(destination.endpoint, TIMEOUT, context)
    except ValueError:
        raise OperationError(f"{endpoint.scheme.upper()}_PROXY is not the URL of an HTTP proxy. Correct it") from None


def _private_context(ca: str) -> ssl.SSLContext:
    # Unlike Python's default context, this accepts a home-made CA without the extensions of RFC 5280.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        context.load_verify_locations(cadata=ca.encode("ascii", "ignore").decode())
    except ssl.SSLError, ValueError:
        raise OperationError("the certificate of the private CA is damaged. Give its PEM file again") from None
    return context
