"""Access control for the HTTP API. Unix socket clients may do everything; TCP clients must pass the checks below.

A web page that the administrator visits can reach 127.0.0.1, by DNS rebinding (detected by the Host header) or by
cross-site requests (detected by Origin and Sec-Fetch-Site). Other users and machines can connect too, so they need the
bearer token, which only the agent's user can read. That user may read without it over loopback, except for secrets.
"""

from __future__ import annotations

import hmac
import secrets
import shlex
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from email.utils import formatdate
from ipaddress import ip_address
from pathlib import Path

from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from kairos_app.api.route import Refusal, Route, error_response
from kairos_app.api.sessions import Sessions, is_own_user
from kairos_core.model import Address
from kairos_core.system import is_root

MAX_REQUEST_BODY = 64 * 1024
"""Maximum bytes in a request body; a ledger value is far smaller. A higher value lets each connection use more memory.
"""

MAX_HEAD = 16 * 1024
"""Maximum bytes in a request line and its headers. A higher value lets each connection use more memory."""

LOCAL_NAMES = frozenset({"localhost", "127.0.0.1", "[::1]"})


@dataclass(frozen=True, slots=True)
class Authenticator:
    """Accepts or refuses TCP requests. `hosts` are the accepted names in a Host header, without port."""

    token: str = field(repr=False)
    token_file: Path
    hosts: frozenset[str] = LOCAL_NAMES
    open_reads: bool = True  # False when listening beyond loopback
    any_address: bool = False  # True when listening on all addresses
    sessions: Sessions = field(default_factory=Sessions, repr=False, compare=False)

    def check_origin(self, headers: Headers, *, is_visit: bool = False) -> None:
        """Refuse requests from web pages of other sites. Raises Refusal (403).

        `is_visit` allows a link on another site to open the dashboard.
        """
        names = [host_name(value) for value in headers.getlist("host")]
        if not names or not all(map(self._is_ours, names)):
            allowed = ", ".join(sorted(self.hosts))
            raise Refusal(403, "bad_host", f"the Host header {', '.join(names)!r} is not one of {allowed}")
        origin = headers.get("origin")
        is_cross_site = headers.get("sec-fetch-site", "none") not in ("none", "same-origin")
        if origin not in (None, f"http://{headers['host']}") or (is_cross_site and not is_visit):
            raise Refusal(403, "cross_site", "requests from a page of another site are refused")

    def _is_ours(self, name: str) -> bool:
        """Return True if a Host header names this machine. An IP address is safe, since DNS rebinding needs a name."""
        if self.any_address:
            with suppress(ValueError):
                ip_address(name.removeprefix("[").removesuffix("]"))
                return True
        return name in self.hosts

    def check_token(self, operation: Route, request: Request) -> None:
        """Require the bearer token if the route or the client needs it. Raises Refusal (401)."""
        scheme, _, token = request.headers.get("authorization", "").partition(" ")
        # compare_digest takes constant time, and accepts non-ASCII text only as bytes
        if scheme.lower() == "bearer" and hmac.compare_digest(token.strip().encode(), self.token.encode()):
            return
        if operation.needs_token:
            what = "this is a secret" if operation.is_secret else f"{operation.method} may change the cluster"
        elif operation.is_static or (self.open_reads and is_own_user(request.client, request.scope.get("server"))):
            return
        else:
            what = "this may come from another user"
        advice = f"send 'Authorization: Bearer TOKEN' with the content of {self.token_file}, or use the unix socket"
        message = f"{what}: over TCP it needs the API token"
        raise Refusal(401, "token_needed", message, advice, command=self._token_command())

    def _token_command(self) -> str:
        """Return the shell command that prints the token. The path is not secret: the file mode protects the token."""
        sudo = "sudo " if is_root() else ""
        return f"{sudo}cat {shlex.quote(str(self.token_file.absolute()))}"


class AuthMiddleware:
    """ASGI middleware that checks the origin and header size of each request, and adds the common response headers."""

    def __init__(self, app: ASGIApp, guard: Authenticator) -> None:
        self._app = app
        self._guard = guard

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request on, or answer it with an error."""

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                message = {**message, "headers": [*message["headers"], *_common_headers()]}
            await send(message)

        # Routes match the undecoded path, so that %2F inside a ledger key is not treated as a separator.
        scope["path"] = scope["raw_path"].decode("ascii")
        try:
            _check_size(scope)
            if not is_local(scope):
                headers = Headers(scope=scope)
                is_visit = scope["path"] == "/" and headers.get("sec-fetch-dest") == "document"
                self._guard.check_origin(headers, is_visit=is_visit and scope["method"] == "GET")
        except Refusal as refusal:
            await error_response(refusal)(scope, receive, send_with_headers)
            return
        await self._app(scope, receive, send_with_headers)


def _check_size(scope: Scope) -> None:
    """Refuse oversized request headers; the parser limits incomplete ones itself. Raises Refusal (431)."""
    lines = sum(len(name) + len(value) + 4 for name, value in scope["headers"])
    if len(scope["raw_path"]) + len(scope["query_string"]) + lines > MAX_HEAD:
        raise Refusal(431, "too_large", f"the URL and the headers are longer than {MAX_HEAD} bytes")


def _common_headers() -> list[tuple[bytes, bytes]]:
    return [
        (b"date", formatdate(usegmt=True).encode()),
        (b"cache-control", b"no-store"),
        (b"x-content-type-options", b"nosniff"),
    ]


def is_local(scope: Mapping[str, object]) -> bool:
    """Return True if the request came through the unix socket. Only `connection.py` sets this, never a header."""
    state = scope.get("state")
    return isinstance(state, dict) and state.get("local") is True


def is_remote(request: Request) -> bool:
    """Return whether a client may be on another machine: it uses neither the unix socket nor a loopback address.

    A reverse proxy on this machine connects over loopback, but passes on the name that its own client asked for.
    """
    if is_local(request.scope):
        return False
    source = request.client.host.removeprefix("::ffff:") if request.client else ""
    asked = host_name(request.headers.get("host", "")).strip("[]")
    return not (Address(source, 0).is_loopback and Address(asked, 0).is_loopback)


def host_name(header: str) -> str:
    """Return the host of a Host header, without its port, in lower case; an IPv6 address keeps its brackets."""
    host, colon, port = header.strip().lower().rpartition(":")
    return host if colon and (port.isdecimal() or not port) else header.strip().lower()


def make_guard(token_file: Path, bound_to: str | None, names: tuple[str, ...]) -> Authenticator:
    """Create an authenticator with a new API token. `bound_to` is the TCP listener's address, or None without TCP."""
    hosts = LOCAL_NAMES | {name.lower() for name in names}
    loopback = bound_to is None or bound_to == "localhost"
    everywhere = False
    if bound_to is not None:
        hosts |= {f"[{bound_to}]" if ":" in bound_to else bound_to}
        with suppress(ValueError):
            address = ip_address(bound_to)
            loopback = address.is_loopback
            everywhere = address.is_unspecified
    return Authenticator(
        secrets.token_urlsafe(32), token_file, frozenset(hosts), open_reads=loopback, any_address=everywhere
    )
