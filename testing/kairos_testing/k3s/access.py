"""The client side of a join: parses a join token, verifies the server's CA against it, and sends requests.

Follows k3s-io/k3s pkg/clientaccess/token.go, its order of checks and its wording.
"""

from __future__ import annotations

import base64
import http.client
import json
import ssl
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

from kairos_testing.k3s.log import log
from kairos_testing.k3s.pair import Pair, authority_hash

TIMEOUT = 10.0
"""Seconds for one request, as in k3s."""

HEARTBEAT_TIMEOUT = 5.0
"""Seconds for a heartbeat. It gets less than other requests, so that tests fail over to another server sooner."""


class JoinRefusal(Exception):
    """The server refused the request, or the server's CA does not match the join token."""


class Unauthorized(JoinRefusal):
    """The server rejected the token."""


class Unreachable(Exception):
    """The server did not answer."""


def parse_join_token(token: str) -> tuple[str, str]:
    """Return the CA hash ("" in a short token) and the password of a join token. Raises JoinRefusal."""
    if not token:
        raise JoinRefusal("token must not be empty")
    if not token.startswith("K10"):
        return "", token
    digest, separator, credentials = token.removeprefix("K10").partition("::")
    if digest and len(digest) != 64:
        raise JoinRefusal("invalid token CA hash length")
    _, colon, password = credentials.partition(":")
    if not separator or not colon or not password:
        raise JoinRefusal("invalid token format")
    return digest, password


class Access:
    """The HTTP client that a joining node uses to reach a k3s server. `user` is "node" or "server"."""

    client: Pair | None = None
    """The certificate that the server has issued for an admitted kubelet."""

    registry_ports: tuple[int, ...] = ()
    """The ports that an admitted node opens for the cluster's embedded registry."""

    is_frequent = False
    """Whether to keep the connection for the next request: a handshake costs both sides milliseconds."""

    _open: http.client.HTTPSConnection | None = None

    def __init__(self, url: str, password: str, user: str, authority: str) -> None:
        parts = urlsplit(url)
        if parts.scheme != "https" or not parts.hostname:
            raise JoinRefusal(f"only https:// URLs are supported, invalid scheme: {url}")
        self.url = url.rstrip("/")
        self.authority = authority
        self._user = user
        self._password = password
        self._host = parts.hostname
        self._port = parts.port or 443
        self._login = "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
        self._context = ssl.create_default_context(cadata=authority) if authority else _unverified()

    @classmethod
    def validated(cls, url: str, token: str, user: str) -> Access:
        """Fetch the server's CA, verify it against the token, and verify the server against the CA.

        Raises JoinRefusal or Unreachable.
        """
        expected, password = parse_join_token(token)
        try:
            authority = cls(url, "", "", "").ask("GET", "/cacerts", anonymous=True).decode()
        except Unreachable as error:
            raise Unreachable(f"failed to get CA certs: {error}") from None
        found = authority_hash(authority)
        if expected and expected != found:
            raise JoinRefusal(f"token CA hash does not match the Cluster CA certificate hash: {expected} != {found}")
        if not expected:
            log(
                "warning",
                "Cluster CA certificate is not trusted by the host CA bundle, but the token does not "
                "include a CA hash. Use the full token from the server's node-token file to enable "
                "Cluster CA validation.",
            )
        access = cls(url, password, user, authority)
        try:
            access.ask("GET", "/cacerts", anonymous=True)
        except Unreachable as error:
            raise JoinRefusal(f"CA cert validation failed: {error}") from None
        return access

    def certified(self, user: str, password: str) -> Access:
        """Return a client that authenticates with the credentials received when joining, instead of the join token."""
        return Access(self.url, password, user, self.authority)

    def at(self, url: str) -> Access:
        """Return a client for another server of the same cluster."""
        return self if url == self.url else Access(url, self._password, self._user, self.authority)

    def ask(
        self,
        method: str,
        path: str,
        body: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
        *,
        anonymous: bool = False,
    ) -> bytes:
        """Send one request and return the answer. Raises JoinRefusal with k3s' wording, or Unreachable."""
        sent = dict(headers or {}) | ({} if anonymous else {"Authorization": self._login})
        request = method, path, None if body is None else json.dumps(body), sent
        try:
            response, answer = self._exchange(request)
        except (OSError, http.client.HTTPException) as error:
            raise Unreachable(f'{method.title()} "{self.url}{path}": {error}') from None
        if response.status == 401:
            raise Unauthorized("not authorized")
        if response.status == 403 or (response.status == 503 and answer):
            raise JoinRefusal(answer.decode(errors="replace").strip())
        if response.status >= 400 and answer.startswith(b'{"kind": "Status"'):
            raise JoinRefusal(json.loads(answer)["message"])
        if not 200 <= response.status <= 299:
            raise JoinRefusal(f"{self.url}{path}: {response.status} {response.reason}")
        return answer

    def _exchange(self, request: tuple[Any, ...]) -> tuple[http.client.HTTPResponse, bytes]:
        """Return the answer to a request. Raises OSError or HTTPException."""
        connection = self._open
        self._open = None
        if connection is not None:
            try:
                return self._exchange_on(connection, request)
            except ConnectionError, http.client.HTTPException:  # closed meanwhile, perhaps by a server restart
                pass
        timeout = HEARTBEAT_TIMEOUT if self.is_frequent else TIMEOUT
        return self._exchange_on(
            http.client.HTTPSConnection(self._host, self._port, timeout=timeout, context=self._context), request
        )

    def _exchange_on(
        self, connection: http.client.HTTPSConnection, request: tuple[Any, ...]
    ) -> tuple[http.client.HTTPResponse, bytes]:
        try:
            connection.request(*request)
            response = connection.getresponse()
            answer = response.read()
        except BaseException:
            connection.close()
            raise
        if self.is_frequent:
            self._open = connection
        else:
            connection.close()
        return response, answer


def _unverified() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # the default context would parse all of the host's CAs
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context
