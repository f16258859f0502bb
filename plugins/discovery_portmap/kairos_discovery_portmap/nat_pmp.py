"""The NAT Port Mapping Protocol, used by older routers. No I/O. Source: RFC 6886, section 3.

request:    version 1 | opcode 1                     for the external address
            version 1 | opcode 1 | reserved 2 | internal port 2 | external port 2 | lifetime 4
response:   version 1 | opcode 1 | result 2 | epoch 4, then
            external address 4, or internal port 2 | external port 2 | lifetime 4
"""

from __future__ import annotations

import struct
from ipaddress import IPv4Address

from kairos_core import ProtocolError
from kairos_discovery_portmap.drops import PortmapDrop
from kairos_discovery_portmap.messages import InternalPort, Protocol, Request, Response

VERSION = 0
_ADDRESS = 0  # the opcode that asks for the external address (RFC 6886)
_RESPONSE = 0x80  # added to the opcode in a response
_OPCODES = {Protocol.UDP: 1, Protocol.TCP: 2}
_PROTOCOLS = {opcode: protocol for protocol, opcode in _OPCODES.items()}
_REQUEST = struct.Struct("!BBxxHHI")
_HEADER = struct.Struct("!BBHI")
_MAPPING = struct.Struct("!HHI")

RESULTS = ("", "unsupported version", "not authorized", "network failure", "out of resources", "unsupported opcode")
"""The meaning of each result code (RFC 6886, section 3.5)."""

ADDRESS_REQUEST = bytes([VERSION, _ADDRESS])
"""The request for the router's external address."""


def encode_request(request: Request) -> bytes:
    """Encode a request for a mapping."""
    port = request.port
    return _REQUEST.pack(VERSION, _OPCODES[port.protocol], port.number, request.suggested, request.lifetime)


def decode_response(data: bytes) -> Response:
    """Decode a response. Raises ProtocolError (portmap_malformed)."""
    if len(data) < _HEADER.size:
        raise ProtocolError(PortmapDrop.MALFORMED, "too short")
    version, opcode, result, epoch = _HEADER.unpack_from(data)
    if version != VERSION or not opcode & _RESPONSE:
        raise ProtocolError(PortmapDrop.MALFORMED, "no response")
    refusal = RESULTS[result] if result < len(RESULTS) else f"result {result}"
    body = data[_HEADER.size :]
    protocol = _PROTOCOLS.get(opcode & ~_RESPONSE)
    if protocol is not None and len(body) >= _MAPPING.size:
        internal, external, lifetime = _MAPPING.unpack_from(body)
        return Response(epoch, refusal, lifetime, InternalPort(protocol, internal), external)
    if refusal:
        return Response(epoch, refusal)
    if opcode != _RESPONSE | _ADDRESS or len(body) < 4:
        raise ProtocolError(
            PortmapDrop.MALFORMED, "the router's NAT-PMP response has neither an address nor a port mapping"
        )
    return Response(epoch, host=str(IPv4Address(body[:4])))
