"""Logs the peer and port of each incoming port forwarding connection, at a limited rate."""

from __future__ import annotations

import logging

from kairos_app.builtin.forward.wire import Reason
from kairos_core import PeerId

logger = logging.getLogger(__name__)

INTERVAL = 600.0
"""Seconds in which a caller, port and outcome are logged only once."""

MAX_LINES = 100
"""Maximum log lines in one interval."""

MAX_LINES_PER_CALLER = 10
"""Maximum log lines about one caller in one interval, so that one caller cannot hide the others."""


class AccessLog:
    """Logs incoming port forwards, once per interval for each combination of connecting peer, port and outcome."""

    def __init__(self) -> None:
        self._logged: dict[PeerId, set[tuple[int | str | None, Reason | None]]] = {}
        self._lines = 0
        self._until = 0.0

    def record(self, peer: PeerId, name: str, port: int | str | None, refusal: Reason | None, now: float) -> None:
        """Log a forwarded connection. `port` may be a destination's name, or None if the caller has named none yet."""
        if now >= self._until:
            self._logged = {}
            self._lines = 0
            self._until = now + INTERVAL
        logged = self._logged.get(peer, set())
        if (port, refusal) in logged or len(logged) >= MAX_LINES_PER_CALLER or self._lines >= MAX_LINES:
            return
        self._logged[peer] = logged = logged | {(port, refusal)}
        self._lines += 1
        text = f"forward from {name[:64]!a} ({peer})"
        if port:
            text += f" to port {port}" if isinstance(port, int) else f" to {port}"
        text += ": allowed" if refusal is None else f": refused ({refusal.name.lower().replace('_', ' ')})"
        if self._lines == MAX_LINES or len(logged) == MAX_LINES_PER_CALLER:
            whose = "any caller" if self._lines == MAX_LINES else "this caller"
            text += f"; no more forwards of {whose} are logged for {self._until - now:.0f} s"
        logger.log(logging.INFO if refusal is None else logging.WARNING, "%s", text)
