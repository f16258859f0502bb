"""Changes this machine's entries in a router's table of port mappings. Source: the service WANIPConnection:2."""

from __future__ import annotations

from contextlib import suppress
from enum import Enum, auto
from typing import Any
from zlib import crc32

from kairos_discovery_portmap.client import LIFETIME
from kairos_discovery_portmap.messages import InternalPort, Protocol
from kairos_discovery_portmap.upnp.orders import Order, Ports, Result
from kairos_discovery_portmap.upnp.router import Connection, RouterError, call

DESCRIPTION = "kairos"
"""The name of the mappings in the router's user interface."""

SPARE_PORTS = 3
"""External ports to try if the preferred one is taken."""

_CONFLICT = 718

_NEEDS_PERMANENT_LEASE = (725, 402)
"""OnlyPermanentLeasesSupported, and the "Invalid Args" that some routers send in its place."""


class _Owner(Enum):
    UNKNOWN = auto()  # the port is free, or the router does not tell
    KAIROS = auto()  # on this machine
    USER = auto()  # who has forwarded it to the right port of this machine
    OTHER = auto()


class MappingTable:
    """The mappings of one link. `own` is this machine's address. Entries of others are never changed."""

    def __init__(self, connection: Connection, own: str) -> None:
        self._service = connection.service
        self._host = connection.host
        self._own = own

    async def change(self, order: Order) -> Result:
        """Delete, add and renew mappings. A refusal of one port does not stop the others."""
        for port, external in order.delete.items():
            with suppress(RouterError):
                if await self._owner(port, external) in (_Owner.KAIROS, _Owner.UNKNOWN):
                    await self._delete(port, external)
        if not self._host:
            return Result(refusal="it reports no external address by UPnP; it may be offline, or behind another NAT")
        ports: Ports = {}
        refusal = ""
        for port, preferred in order.add.items():
            udp = InternalPort(Protocol.UDP, port.number)  # peers get one address for UDP and TCP
            try:
                ports[port] = await self._map(port, ports.get(udp, preferred))
            except RouterError as error:
                refusal = str(error)
        return Result(host=self._host, ports=ports, refusal=refusal)

    async def _map(self, port: InternalPort, preferred: int) -> int:
        """Return the external port. The spare ones are not random, so that restarts do not fill the router's table."""
        spare = (20000 + crc32(f"{self._own} {port.number} {each}".encode()) % 10000 for each in range(SPARE_PORTS))
        failure = RouterError("other machines use the ports")
        for external in dict.fromkeys((preferred, *spare)):
            owner = await self._owner(port, external)
            if owner is _Owner.OTHER:  # some routers would replace that entry
                continue
            try:
                if owner is _Owner.KAIROS:
                    await self._renew(port, external)
                elif owner is _Owner.UNKNOWN:
                    await self._add(port, external)
                return external
            except RouterError as error:
                if error.code is None:  # the mapping may exist now, so try no other
                    raise
                failure = error
        raise failure

    async def _owner(self, port: InternalPort, external: int) -> _Owner:
        try:
            entry = await call(self._service, "GetSpecificPortMappingEntry", **_key(port, external))
        except RouterError:
            return _Owner.UNKNOWN
        if (entry.get("NewInternalClient"), entry.get("NewInternalPort")) != (self._own, port.number):
            return _Owner.OTHER
        if entry.get("NewPortMappingDescription") == DESCRIPTION or entry.get("NewLeaseDuration"):
            return _Owner.KAIROS
        return _Owner.USER if entry.get("NewEnabled") else _Owner.OTHER

    async def _renew(self, port: InternalPort, external: int) -> None:
        try:
            await self._add(port, external)
        except RouterError as error:
            if error.code != _CONFLICT:
                raise
            await self._delete(port, external)  # this router takes a renewal for a conflict
            await self._add(port, external)

    async def _add(self, port: InternalPort, external: int) -> None:
        entry = _key(port, external) | {
            "NewInternalClient": self._own,
            "NewInternalPort": port.number,
            "NewEnabled": True,
            "NewPortMappingDescription": DESCRIPTION,
        }
        try:
            await call(self._service, "AddPortMapping", **entry, NewLeaseDuration=LIFETIME)
        except RouterError as error:
            if error.code not in _NEEDS_PERMANENT_LEASE:
                raise
            await call(self._service, "AddPortMapping", **entry, NewLeaseDuration=0)

    async def _delete(self, port: InternalPort, external: int) -> None:
        await call(self._service, "DeletePortMapping", **_key(port, external))


def _key(port: InternalPort, external: int) -> dict[str, Any]:
    return {"NewRemoteHost": "", "NewExternalPort": external, "NewProtocol": port.protocol.name}
