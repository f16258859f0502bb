"""Finds out how the ingress controller serves each host: over HTTP or HTTPS, and with whose certificate.

The master's list cannot say that alone. An Ingress may be limited to one entry point of the controller, and the
controller loads a new route or certificate some seconds after the master has seen it.
"""

from __future__ import annotations

import asyncio
import ssl
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

import h11
from cryptography import x509

from kairos_apps.https import root_certificate
from kairos_apps.proxy.connector import Connector
from kairos_apps.proxy.messages import FAILURES, HttpConnection, header, text_headers
from kairos_apps.proxy.names import split_url
from kairos_apps.report import Report, matching
from kairos_core import ControlError

HANDSHAKE_TIMEOUT = 10.0
"""Seconds for a TLS handshake, which needs several round trips through the bridge."""

ANSWER_TIMEOUT = 3.0
"""Seconds that a test request may take. Only an application is slower: a controller refuses at once."""

MAX_SITES = 256
"""Hosts whose scheme is remembered. A wildcard has any number."""

ICON = "/favicon.ico"
"""A test asks for this first, because a request for a page may count as a visit, or use up a link that works once."""

_NO_ROUTE = ("text/plain; charset=utf-8", str(len("404 page not found\n")))  # Traefik's, and any Go program's
_NO_BACKEND = (500, 502, 503, 504)  # the Gateway API prescribes 500 for a backend that is not valid


class AdvisedError(ControlError):
    """An error whose message ends with its own advice."""


class UnreachableError(ControlError):
    """The ingress controller does not answer."""


class Answer(Enum):
    """What a test request has got."""

    PAGE = auto()  # anything that only an application would send, even an error
    NO_ROUTE = auto()  # the controller may not know the path
    NO_BACKEND = auto()  # the controller may have no pod for it
    USE_HTTPS = auto()


class Response(NamedTuple):
    """The status of a response, and what it means. The status is 0 if the application is slow."""

    answer: Answer
    status: int = 0


@dataclass(frozen=True, slots=True)
class Site:
    """How to connect to a host. If it `is_verified`, its certificate must be from the cluster's root."""

    scheme: str
    is_verified: bool = False

    @property
    def port(self) -> int:
        return 443 if self.scheme == "https" else 80


HTTP = Site("http")
VERIFIED = Site("https", is_verified=True)
UNVERIFIED = Site("https")


class Sites:
    """The hosts of one cluster, as web servers. Methods raise ControlError."""

    def __init__(self, connector: Connector) -> None:
        self.connector = connector
        self.root = ""
        """The cluster's root certificate. It is empty until a host has used HTTPS, and while HTTPS is not enabled."""
        self._known: dict[str, tuple[Site, bool]] = {}  # with `has_certificate` at that time
        self._contexts = {False: _context("")}

    def scheme_of(self, host: str) -> str:
        """Return "http" or "https", or "" if the cluster has no such host. Sends nothing."""
        application = self.connector.network.find(host)
        if application is None:
            return ""
        if host in self._known:
            return self._known[host][0].scheme
        return "https" if application.has_certificate else "http"

    async def site(self, host: str, path: str) -> Site:
        """Return how to connect to a host. The first call tests that, as does the first after it gets a certificate."""
        application = await self._find(host)
        site, had_certificate = self._known.get(host, (None, False))
        if site is None or had_certificate != application.has_certificate:
            site, _ = await self.test(host, path)
        return site

    async def test(self, host: str, path: str, *, is_broken: bool = False) -> tuple[Site, Response]:
        """Request a path, and return the site that serves it. If none does, return the one that should.

        With `is_broken`, the master knows that the host has an unsuitable certificate, so that is not waited for.
        """
        application = await self._find(host)
        if host in self.connector.bypassed:
            site = HTTP
            response = Response(Answer.PAGE)
        elif application.has_certificate:
            site, response = await self._test_https_first(host, path, expects_name=not is_broken)
        else:
            site, response = await self._test_http_first(host, path)
        self._remember(application, host, site)
        if response.answer is Answer.NO_ROUTE:  # the route may yet appear, with either scheme
            del self._known[host]
        return site, response

    async def switch_to_https(self, host: str) -> None:
        """Use HTTPS for a host that redirects to it. Its redirect would otherwise lead back to the same local URL."""
        self._remember(await self._find(host), host, await self._https_site(host, expects_name=False))

    async def open(self, host: str, site: Site) -> HttpConnection:
        """Connect to the ingress controller, with the host as the server's name."""
        try:
            return await self._open(host, site)
        except ssl.SSLCertVerificationError as error:
            raise _invalid(host, error) from None

    async def _find(self, host: str) -> Report:
        if (application := await self.connector.find(host)) is None:
            raise AdvisedError(f"the cluster has no application {host}. See: kairos open")
        return application

    def _remember(self, application: Report, host: str, site: Site) -> None:
        self._known[host] = site, application.has_certificate
        if len(self._known) > MAX_SITES:
            del self._known[next(iter(self._known))]

    async def _test_https_first(self, host: str, path: str, *, expects_name: bool) -> tuple[Site, Response]:
        try:
            site = await self._https_site(host, expects_name=expects_name)
        except UnreachableError:
            return await self._test_without_443(host, path)
        response = await self._request(host, site, path)
        if response.answer is Answer.NO_ROUTE:
            with suppress(ControlError):
                plain = await self._request(host, HTTP, path)
                if plain.answer in (Answer.PAGE, Answer.NO_BACKEND):
                    response = await self._request(host, site, path)  # the route may have appeared in between
                    if response.answer is Answer.NO_ROUTE:
                        return HTTP, plain
        return site, response

    async def _test_without_443(self, host: str, path: str) -> tuple[Site, Response]:
        """Use HTTP if only port 80 is open. A certificate does not mean that the controller serves HTTPS."""
        plain = await self._request(host, HTTP, path)
        try:
            await self._https_site(host, expects_name=False)
        except UnreachableError:
            if plain.answer is Answer.USE_HTTPS:
                raise
            return HTTP, plain
        raise UnreachableError(f"the ingress controller of {host} has only just started")

    async def _test_http_first(self, host: str, path: str) -> tuple[Site, Response]:
        plain = await self._request(host, HTTP, path)
        if plain.answer in (Answer.NO_ROUTE, Answer.USE_HTTPS):
            with suppress(UnreachableError):
                site = await self._https_site(host, expects_name=False)
                response = await self._request(host, site, path)
                if plain.answer is Answer.NO_ROUTE and response.answer is not Answer.NO_ROUTE:
                    plain = await self._request(host, HTTP, path)  # the route may have appeared in between
                    if plain.answer is Answer.NO_ROUTE:
                        return site, response
                if plain.answer is Answer.USE_HTTPS:
                    return site, response
        return HTTP, plain

    async def _https_site(self, host: str, *, expects_name: bool) -> Site:
        """Look at the certificate. Users bring their own from any CA, but one from Kairos must be valid."""
        if not self.root:
            self.root = await asyncio.to_thread(root_certificate, self.connector.client)
            self._contexts[True] = _context(self.root)
        connection = await self.open(host, UNVERIFIED)
        certificate = connection.writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        connection.abort()
        issuer, names = _describe(certificate)
        if not matching((Report(host=name.lower(), kind="Ingress") for name in names), host):
            if expects_name:
                raise ControlError(f"the ingress controller has no certificate for {host}")
            return UNVERIFIED
        return VERIFIED if self.root and issuer.startswith("CN=Kairos cluster ") else UNVERIFIED

    async def _open(self, host: str, site: Site) -> HttpConnection:
        try:
            streams = await self.connector.connect(host, site.port)
        except ControlError as error:
            raise UnreachableError(f"cannot reach the ingress controller of {host}: {error}") from None
        connection = HttpConnection(h11.CLIENT, streams)
        if site.scheme == "https":
            context = self._contexts[site.is_verified]
            try:
                await streams[1].start_tls(context, server_hostname=host, ssl_handshake_timeout=HANDSHAKE_TIMEOUT)
            except BaseException as error:
                connection.abort()
                if isinstance(error, OSError) and not isinstance(error, ssl.SSLCertVerificationError):
                    raise await self._unreachable(host, site, error) from None
                raise
        return connection

    async def _request(self, host: str, site: Site, path: str) -> Response:
        if (icon := await self._head(host, site, ICON)).answer is Answer.PAGE:
            return icon
        return await self._head(host, site, path.partition("#")[0].partition("?")[0] or "/")

    async def _head(self, host: str, site: Site, path: str) -> Response:
        connection = await self.open(host, site)
        try:
            async with asyncio.timeout(ANSWER_TIMEOUT) as deadline:
                headers = [("Host", host), ("User-Agent", "kairos-open"), ("Connection", "close")]
                await connection.send(h11.Request(method="HEAD", target=path, headers=headers))
                await connection.send(h11.EndOfMessage())
                while isinstance(event := await connection.receive(), h11.InformationalResponse):
                    pass
            if not isinstance(event, h11.Response):
                raise ConnectionResetError
        except FAILURES as error:
            if deadline.expired():
                return Response(Answer.PAGE)
            raise await self._unreachable(host, site, error) from None
        finally:
            connection.abort()
        return Response(_meaning(event, site, host, path), event.status_code)

    async def _unreachable(self, host: str, site: Site, error: Exception) -> UnreachableError:
        reason = (
            await self.connector.refusal(host, site.port)
            or getattr(error, "strerror", "")
            or f"port {site.port} has hung up"
        )
        return UnreachableError(f"cannot reach the ingress controller of {host}: {reason}")


def redirects_to_https(response: h11.Response, host: str, path: str) -> bool:
    """Return True if a response leads to the requested URL, but with https://."""
    scheme, target, port, rest = split_url(header(text_headers(response), "location"))
    is_same = target == host and port in (None, 443) and (rest or "/") == path
    return scheme == "https://" and is_same and 300 <= response.status_code < 400


def _meaning(response: h11.Response, site: Site, host: str, path: str) -> Answer:
    headers = text_headers(response)
    if (
        response.status_code == 404
        and (header(headers, "content-type"), header(headers, "content-length")) == _NO_ROUTE
    ):
        return Answer.NO_ROUTE
    if response.status_code in _NO_BACKEND:
        return Answer.NO_BACKEND
    if site == HTTP and redirects_to_https(response, host, path):
        return Answer.USE_HTTPS
    return Answer.PAGE


def _describe(certificate: bytes | None) -> tuple[str, list[str]]:
    """Return the issuer and the DNS names."""
    try:
        parsed = x509.load_der_x509_certificate(certificate or b"")
        names = parsed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        return parsed.issuer.rfc4514_string(), names.get_values_for_type(x509.DNSName)
    except ValueError, x509.ExtensionNotFound, x509.DuplicateExtension, x509.InvalidVersion:
        return "", []


def _invalid(host: str, error: ssl.SSLCertVerificationError) -> ControlError:
    return AdvisedError(f"the certificate of {host} is not valid: {error.verify_message}. See: kairos doctor")


def _context(root: str) -> ssl.SSLContext:
    """Return a context that trusts only `root`. Without one, it accepts any certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if root:
        context.load_verify_locations(cadata=root)
    else:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context
