"""Encodes and decodes MAP messages of the Port Control Protocol (PCP) version 2. No I/O. Source: RFC 6887, 7 and 11.

    request:   version 1 | opcode 1 | reserved 2 | lifetime 4 | client's address 16
    response:  version 1 | opcode 1 | reserved 1 | result 1 | lifetime 4 | epoch 4 | reserved 12
    then both: nonce 12 | protocol 1 | reserved 3 | internal port 2 | external port 2 | external address 16

IPv4 addresses are written as IPv4-mapped IPv6 addresses.
"""

from __future__ import annotations

import struct
from ipaddress import IPv6Address

from kairos_core import ProtocolError
from kairos_discovery_portmap.drops import PortmapDrop
from kairos_discovery_portmap.messages import InternalPort, Protocol, Request, Response

VERSION = 2
_MAP = 1  # the opcode that asks for a mapping (RFC 6887)
_RESPONSE = 0x80  # added to the opcode in a response
_REQUEST_HEADER = struct.Struct("!BBxxI16s")
_RESPONSE_HEADER = struct.Struct("!BBxBII12x")
_MAPPING = struct.Struct("!12sBxxxHH16s")
_ANY = IPv6Address("::ffff:0:0").packed  # any external IPv4 address

UNSUPPORTED_VERSION = "UNSUPP_VERSION"
RESULTS = (
    *("", UNSUPPORTED_VERSION, "NOT_AUTHORIZED", "MALFORMED_REQUEST", "UNSUPP_OPCODE", "UNSUPP_OPTION"),
    *("MALFORMED_OPTION", "NETWORK_FAILURE", "NO_RESOURCES", "UNSUPP_PROTOCOL", "USER_EX_QUOTA"),
    *("CANNOT_PROVIDE_EXTERNAL", "ADDRESS_MISMATCH", "EXCESSIVE_REMOTE_PEERS"),
)
"""The names of the result codes (RFC 6887, section 7.4)."""


def encode_request(request: Request, client: str) -> bytes:
    """Encode a MAP request; `client` is the IPv4 address that it is sent from."""
    header = _REQUEST_HEADER.pack(VERSION, _MAP, request.lifetime, _packed(client))
    port = request.port
    return header + _MAPPING.pack(request.nonce, port.protocol, port.number, request.suggested, _ANY)


def decode_response(data: bytes) -> Response:
    """Decode a response to a MAP request. Raises ProtocolError (portmap_malformed)."""
    if len(data) < _RESPONSE_HEADER.size:
        raise ProtocolError(PortmapDrop.MALFORMED, "too short")
    version, opcode, result, lifetime, epoch = _RESPONSE_HEADER.unpack_from(data)
    refusal = RESULTS[result] if result < len(RESULTS) else f"result {result}"
    if refusal == UNSUPPORTED_VERSION:  # the version field then holds the newest version that the router supports
        return Response(epoch, refusal, lifetime)
    if (version, opcode) != (VERSION, _RESPONSE | _MAP) or len(data) < _RESPONSE_HEADER.size + _MAPPING.size:
        raise ProtocolError(PortmapDrop.MALFORMED, "the datagram is not a PCP MAP response")
    nonce, protocol, internal, external, address = _MAPPING.unpack_from(data, _RESPONSE_HEADER.size)
    if protocol not in set(Protocol):
        raise ProtocolError(PortmapDrop.MALFORMED, "protocol")
    host = IPv6Address(address)
    port = InternalPort(Protocol(protocol), internal)
    return Response(epoch, refusal, lifetime, port, external, str(host.ipv4_mapped or host), nonce)


def _packed(host: str) -> bytes:
    return IPv6Address(f"::ffff:{host}").packed
