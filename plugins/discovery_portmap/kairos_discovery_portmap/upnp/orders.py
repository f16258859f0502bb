"""The JSON messages between the agent and the UPnP child process. No I/O."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from typing import Any

from kairos_discovery_portmap.messages import InternalPort, Protocol
from kairos_sdk.text import clean

type Ports = dict[InternalPort, int]
"""The external port for each internal one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """The mappings to change at one router. `own` is this machine's address. `add` has the preferred external ports."""

    gateway: str
    own: str
    add: Ports = field(default_factory=dict)
    delete: Ports = field(default_factory=dict)

    def encode(self) -> bytes:
        return json.dumps([self.gateway, self.own, _rows(self.add), _rows(self.delete)]).encode()

    @classmethod
    def decode(cls, data: bytes) -> Order:
        gateway, own, add, delete = json.loads(data)
        return cls(gateway=gateway, own=own, add=_ports(add), delete=_ports(delete))


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """The router's external address, and the mappings that it has granted. All is empty if it has no UPnP."""

    host: str = ""
    ports: Ports = field(default_factory=dict)
    refusal: str = ""

    def encode(self) -> bytes:
        return json.dumps([self.host, _rows(self.ports), self.refusal]).encode() + b"\n"

    @classmethod
    def decode(cls, data: bytes) -> Result:
        """Decode the child's output, which is trusted no more than the router. Raises ValueError."""
        try:
            host, rows, refusal = json.loads(data)
            ports = _ports(rows)
        except (TypeError, RecursionError) as error:
            raise ValueError("not a result") from error
        return cls(host=str(IPv4Address(host)) if ports else "", ports=ports, refusal=clean(refusal, 120))


def _rows(ports: Ports) -> list[tuple[int, int, int]]:
    return [(port.protocol, port.number, external) for port, external in ports.items()]


def _ports(rows: Any) -> Ports:
    if not all(type(number) is int and 0 < number < 65536 for row in rows for number in row):
        raise ValueError("not a port")
    return {InternalPort(Protocol(protocol), number): external for protocol, number, external in rows}
