"""Signs a browser in to the dashboard. Only a signed-in browser may run commands with the operator key.

The API token cannot do that, because administrators share it with proxies and other machines. Instead, a client of the
Unix socket asks for a link with a single-use code, which the browser exchanges for a session token. Other users can
read the link in the browser's command line, so the code and the token work only for the user who asked for the link.
"""

from __future__ import annotations

import hashlib
import os
import secrets
import time
from dataclasses import dataclass

from starlette.requests import Request

from kairos_app.api.socket_owner import socket_owner
from kairos_core.errors import ControlError
from kairos_core.model import Address
from kairos_core.system import is_root, user_id

CODE_LIFETIME = 600.0
"""Seconds for which an unused sign-in link is valid. A session lasts until the API server stops."""

MAX_GRANTS = 64
"""Sign-in codes, and also sessions, that are valid at the same time. A further one replaces the oldest."""

_EVERY_ADDRESS = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - only compared


@dataclass(frozen=True, slots=True)
class Grant:
    """A sign-in code or a session token: its SHA-256, the user who may use it, and when a code expires."""

    digest: bytes
    uid: int
    expires_at: float | None

    @property
    def is_session(self) -> bool:
        return self.expires_at is None

    def allows(self, request: Request) -> bool:
        """Return True if the request's TCP socket belongs to the grant's user, the API server's user, or root."""
        client = request.scope.get("client")
        server = request.scope.get("server")
        return client is not None and server is not None and socket_owner(client, server) in (self.uid, user_id(), 0)


class Sessions:
    """The sign-in codes and sessions of one API server. `listener` is the server's TCP address, if it has one."""

    def __init__(self) -> None:
        self.listener: tuple[str, int] | None = None
        self._grants: dict[bytes, Grant] = {}

    def dashboard_url(self) -> str:
        """Return the dashboard's URL on a loopback address. Raises ControlError if the server listens on none."""
        host, port = self.listener or ("", 0)
        address = Address(_EVERY_ADDRESS.get(host, host), port)
        if not (host and address.is_loopback):
            raise ControlError(
                "Kairos does not serve the dashboard on a loopback address. Restart `kairos bridge` or the agent with "
                "the option: --api 127.0.0.1:8080"
            )
        return f"http://{address}/"

    def new_code(self, uid: int) -> str:
        """Return a single-use sign-in code for a local user."""
        return self._add(uid, time.monotonic() + CODE_LIFETIME)

    def exchange(self, code: Grant) -> str | None:
        """Replace a sign-in code with a new session token. Return None if the code is already used."""
        return self._add(code.uid, None) if self._grants.pop(code.digest, None) else None

    def find(self, request: Request) -> Grant | None:
        """Return the valid sign-in code or session in a request's Authorization header, or None."""
        scheme, _, secret = request.headers.get("authorization", "").partition(" ")
        grant = self._grants.get(_digest(secret.strip())) if scheme.lower() == "bearer" else None
        return grant if grant and (grant.expires_at is None or time.monotonic() < grant.expires_at) else None

    def _add(self, uid: int, expires_at: float | None) -> str:
        secret = secrets.token_urlsafe(32)
        new = Grant(_digest(secret), uid, expires_at)
        self._grants[new.digest] = new
        for old in [each for each in self._grants.values() if each.is_session == new.is_session][:-MAX_GRANTS]:
            del self._grants[old.digest]
        return secret


@dataclass(frozen=True, slots=True)
class Caller:
    """Describes how the client of an API request is authenticated: by the Unix socket, a sign-in code or a session."""

    sessions: Sessions
    is_local: bool
    grant: Grant | None


def sudo_or_own_uid() -> int:
    """Return the ID of the user who started this process, also through sudo."""
    caller = os.environ.get("SUDO_UID", "")
    return int(caller) if is_root() and caller.isdecimal() else user_id()


def is_own_user(client: tuple[str, int] | None, server: tuple[str, int] | None) -> bool:
    """Return True if a TCP connection comes from this process' user, from the user of its sudo, or from root."""
    if client is None or server is None:
        return False
    return socket_owner(client[:2], server[:2]) in (user_id(), sudo_or_own_uid(), 0)


def _digest(secret: str) -> bytes:
    """Hash a secret, so that the duration of a lookup reveals nothing about the valid secrets."""
    return hashlib.sha256(secret.encode()).digest()
