"""Runs one port forward and reports its events. The command runs it itself, or asks a running agent to run it."""

from __future__ import annotations

import asyncio
import socket
from dataclasses import dataclass

from kairos_app.builtin.forward.client import ForwardClient, Report
from kairos_app.builtin.forward.remote import ServicePort
from kairos_core import (
    Address,
    ConfigError,
    JobHost,
    TransportError,
)

REPORT_INTERVAL = 0.25
"""Seconds between two checks of why the target is not reached yet."""

UNKNOWN_NAME_REPORTS = 16
"""Consecutive reports of an unknown name that end the default wait. A new member needs time to learn all names."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ForwardRequest:
    """A request to forward a port. `wait` is the timeout in seconds for reaching the target machine (0: no limit).

    With `waits_for_name`, the forward waits that long even if no machine has the target's name.
    """

    remote: Address | ServicePort
    listen: Address
    wait: float
    waits_for_name: bool


def listen_on(address: Address) -> socket.socket:
    """Open the local port. Raises ConfigError."""
    family = socket.AF_INET6 if address.is_ipv6 else socket.AF_INET
    try:
        listener = socket.create_server((address.host, address.port), family=family, backlog=socket.SOMAXCONN)
    except (OSError, TypeError) as error:  # TypeError: a host name that cannot be encoded
        why = str(getattr(error, "strerror", error)).partition(" (while")[0]
        raise ConfigError(f"cannot listen on {address}: {why}. Choose a free port above 1023 with --listen") from None
    listener.setblocking(False)
    return listener


async def run_forward(request: ForwardRequest, listener: socket.socket, host: JobHost, report: Report) -> None:
    """Reach the target, and forward the listener's connections until cancelled. Raises TransportError."""

    def warn(message: str) -> None:
        report("warning", message, client.warning_reason)

    client = ForwardClient(request.remote, host, warn=warn)
    reaching = asyncio.create_task(client.reach(request.wait or None))
    unknown = 0
    try:
        while not (await asyncio.wait({reaching}, timeout=REPORT_INTERVAL))[0]:
            unknown = unknown + 1 if client.is_name_unknown else 0
            if unknown >= UNKNOWN_NAME_REPORTS and not request.waits_for_name:
                raise TransportError(f"{client.last_error} (to wait until it joins, add --timeout 5m)")
            if any(each.peer != host.me.peer for each in host.members()):
                reason = f"{request.remote}: {client.last_error}"
                report("waiting", f"Waiting for {reason}", reason)
            else:
                report("waiting", "Joining the network", "")
    finally:
        reaching.cancel()
        await asyncio.wait({reaching})
    stream = reaching.result()
    local = Address(*listener.getsockname()[:2])
    report("forwarding", f"Forwarding {local} to {request.remote}. Press Ctrl-C to stop.", "")
    await client.run(stream, listener)
