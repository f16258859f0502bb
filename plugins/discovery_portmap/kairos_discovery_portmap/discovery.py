"""The discovery `portmap` that the agent runs. It finds nobody: it lets others find this machine."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Sequence
from typing import TYPE_CHECKING

from kairos_core import Address, Discovery, DiscoveryHost, Finding, Severity
from kairos_discovery_portmap.gateway import find_gateway, is_private
from kairos_discovery_portmap.messages import InternalPort, Protocol
from kairos_discovery_portmap.permission import VARIABLE, is_allowed

if TYPE_CHECKING:
    from kairos_discovery_portmap.session import Session

log = logging.getLogger("kairos.discovery.portmap")

LOOK = 30.0
"""Seconds between looks for a router while there is none to ask."""


class PortmapDiscovery(Discovery):
    """Has the router forward ports to this machine: the gossip's by UDP and TCP, and those that networks ask about."""

    def __init__(self) -> None:
        self._objection = ""
        self._session: Session | None = None

    async def run(self, beacon: DiscoveryHost) -> None:
        """Keep the mappings at the router until cancelled; then delete them, unless Kubernetes goes on.

        Where it may ask no router it does nothing. Raises NetworkError when the beacon lends no secret.
        """
        if not is_allowed(os.environ):
            self._objection = f"{VARIABLE} keeps this machine from it"
            log.info("no router is asked to forward ports: %s", self._objection)
            await asyncio.Event().wait()
        from kairos_discovery_portmap.session import Session  # noqa: PLC0415 - only where there is a router to ask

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
        return self._session.client.external(internal)

    def examine(self) -> Sequence[Finding]:
        if self._objection:
            return [Finding("router", Severity.OK, f"is not asked to forward ports: {self._objection}")]
        return [_finding(self._session)] if self._session is not None else []


def _finding(session: Session) -> Finding:
    """Say whether the router forwards ports, and the external addresses."""
    router, client = session.gateway.address, session.client
    ports: dict[Address, list[str]] = {}
    for port, external in client.granted:
        ports.setdefault(external, []).append(port.protocol.name)
    if ports:
        told = " and ".join(f"{external} ({', '.join(protocols)})" for external, protocols in ports.items())
        message = f"{router} forwards {told} to this machine, by {client.protocol}"
        if any(is_private(external.host) for external in ports):
            remedy = "switch off NAT in one of the two, or forward the ports in the outer one too"
            return Finding("router", Severity.NOTE, f"{message}; but it is behind another NAT itself", remedy)
        return Finding("router", Severity.OK, message)
    if client.refusal:
        remedy = "allow it there, or forward the ports by hand"
        return Finding("router", Severity.NOTE, f"{router} refuses to forward ports: {client.refusal}", remedy)
    if client.has_rested:
        return Finding("router", Severity.OK, f"{router} forwards no ports: it speaks neither PCP nor NAT-PMP")
    return Finding("router", Severity.OK, f"{router} is being asked to forward ports")
