"""The discovery plugin `portmap`. It does not find peers; it makes this machine reachable for them."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Sequence
from typing import TYPE_CHECKING

from kairos_core import Address, Discovery, DiscoveryHost, Finding, Severity
from kairos_discovery_portmap.gateway import VARIABLE, find_gateway, is_allowed, is_private
from kairos_discovery_portmap.messages import InternalPort, Protocol

if TYPE_CHECKING:
    from kairos_discovery_portmap.session import Session

log = logging.getLogger("kairos.discovery.portmap")

LOOK = 30.0
"""Seconds between checks for a usable default gateway while there is none."""


class PortmapDiscovery(Discovery):
    """Asks the router to forward the gossip port (UDP and TCP) and the ports that network plugins use."""

    def __init__(self) -> None:
        self._objection = ""
        self._session: Session | None = None

    async def run(self, beacon: DiscoveryHost) -> None:
        """Maintain the router's port mappings until cancelled, then delete them unless Kubernetes keeps running.

        Does nothing if port mapping is disabled. Raises NetworkError if the host provides no secret.
        """
        if not is_allowed(os.environ):
            self._objection = f"disabled by {VARIABLE}"
            log.info("not requesting port forwarding from the router: %s", self._objection)
            await asyncio.Event().wait()
        from kairos_discovery_portmap.session import Session  # noqa: PLC0415 - not loaded if port mapping is disabled

        while True:
            gateway = find_gateway()
            self._objection = gateway.objection
            if not gateway.objection:
                self._session = Session(gateway, beacon)
                try:
                    await self._session.run()
                    continue
                except OSError as error:
                    self._objection = f"{gateway.address} cannot be reached: {error.strerror}"
                finally:
                    self._session = None
            await asyncio.sleep(LOOK)

    def mapped(self, port: int) -> Address | None:
        if self._session is None:
            return None
        internal = InternalPort(Protocol.UDP, port)
        self._session.want(internal)
        return self._session.external(internal)

    def examine(self) -> Sequence[Finding]:
        if self._objection:
            return [
                Finding("router", Severity.OK, f"port forwarding is not requested from the router: {self._objection}")
            ]
        return [_finding(self._session)] if self._session is not None else []


def _finding(session: Session) -> Finding:
    """Return a `kairos doctor` finding that says whether the router forwards ports, and from which addresses."""
    router = session.gateway.address
    client = session.upnp if session.upnp is not None and session.client.has_rested else session.client
    ports: dict[Address, list[str]] = {}
    for port, external in client.granted:
        ports.setdefault(external, []).append(port.protocol.name)
    if ports:
        listed = " and ".join(f"{external} ({', '.join(protocols)})" for external, protocols in ports.items())
        message = f"{router} forwards {listed} to this machine, by {client.protocol}"
        if any(is_private(external.host) for external in ports):
            remedy = "disable NAT on one of the two routers, or also forward the ports on the outer router"
            return Finding(
                "router",
                Severity.NOTE,
                f"{message}; but the router is behind another NAT itself",
                remedy,
                code="double-nat",
                subject=str(router),
            )
        return Finding("router", Severity.OK, message)
    if client.refusal:
        remedy = "allow port mapping on the router, or forward the ports manually"
        return Finding(
            "router",
            Severity.NOTE,
            f"{router} refuses to forward ports: {client.refusal}",
            remedy,
            code="port-mapping-refused",
            subject=str(router),
        )
    if client.has_rested:
        upnp = "UPnP is tried once the network has another site" if session.upnp is None else "it does not answer UPnP"
        message = f"{router} forwards no ports: it supports neither PCP nor NAT-PMP, and {upnp}"
        return Finding("router", Severity.OK, message)
    return Finding("router", Severity.OK, f"waiting for {router} to answer the port mapping request")
