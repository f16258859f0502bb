"""A PCP and NAT-PMP server for a lab router: `python -m kairos_testing.lab.port_control INSIDE OUTSIDE`.

It listens on the address INSIDE, and forwards ports of the address OUTSIDE with nftables. Third-party mappings and
other options are not supported. Sources: RFC 6887 and RFC 6886.
"""

from __future__ import annotations

import argparse
import socket
import struct
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from ipaddress import IPv6Address

PORT = 5351
LONGEST = 86400

# Result codes of PCP; the first three are those of NAT-PMP too.
SUCCESS = 0
UNSUPPORTED_VERSION = 1
NOT_AUTHORIZED = 2
MALFORMED = 3
UNSUPPORTED_OPCODE = 4
ADDRESS_MISMATCH = 12

NAMES = {17: "udp", 6: "tcp"}
"""The protocols that are forwarded, by their numbers in the IP header."""

_RULES = """
table ip mapped {{ }}
delete table ip mapped
table ip mapped {{ chain before {{ type nat hook prerouting priority -100; {rules} }}; }}
"""


@dataclass(frozen=True, slots=True)
class Inside:
    """The internal target of a port mapping."""

    host: str
    protocol: int
    port: int


@dataclass(slots=True)
class Mapping:
    """A port mapping: its external port, its expiry time, and the nonce required to change it."""

    external: int
    until: float
    nonce: bytes


class PortControl:
    """A router's port mappings and responses, without I/O."""

    def __init__(self, outside: str, began: float, *, only_nat_pmp: bool = False) -> None:
        self.mappings: dict[Inside, Mapping] = {}
        self._outside = outside
        self._began = began
        self._only_nat_pmp = only_nat_pmp

    def respond(self, data: bytes, client: str, now: float) -> bytes:
        """Return the response to a PCP or NAT-PMP request, or b"" if the request gets no response."""
        if len(data) < 2 or data[1] & 0x80:
            return b""
        epoch = int(now - self._began)
        if data[0] == 0:
            return self._respond_nat_pmp(data, client, epoch, now)
        if self._only_nat_pmp:
            return struct.pack("!BBHI", 0, 0x80 | data[1], UNSUPPORTED_VERSION, epoch)
        return self._respond_pcp(data, client, epoch, now)

    def expire(self, now: float) -> bool:
        """Delete expired mappings. Return True if there were any."""
        ended = [inside for inside, mapping in self.mappings.items() if mapping.until <= now]
        for inside in ended:
            del self.mappings[inside]
        return bool(ended)

    def _respond_pcp(self, data: bytes, client: str, epoch: int, now: float) -> bytes:
        def response(result: int, lifetime: int, rest: bytes) -> bytes:
            return struct.pack("!BBxBII12x", 2, 0x80 | data[1], result, lifetime, epoch) + rest

        if data[0] != 2:
            return response(UNSUPPORTED_VERSION, 1800, b"")
        if data[1] != 1:
            return response(UNSUPPORTED_OPCODE, 1800, data[24:])
        if len(data) != 60:
            return response(MALFORMED, 1800, data[24:])
        if IPv6Address(data[8:24]).ipv4_mapped != IPv6Address(f"::ffff:{client}").ipv4_mapped:
            return response(ADDRESS_MISMATCH, 1800, data[24:])
        (lifetime,) = struct.unpack_from("!I", data, 4)
        nonce, protocol, port, suggested = struct.unpack_from("!12sBxxxHH", data, 24)
        mapping = self._map(Inside(client, protocol, port), suggested, lifetime, nonce, now)
        if mapping is None:
            return response(NOT_AUTHORIZED, 1800, data[24:])
        outside = IPv6Address(f"::ffff:{self._outside}").packed
        told = struct.pack("!12sBxxxHH16s", nonce, protocol, port, mapping.external, outside)
        return response(SUCCESS, int(mapping.until - now), told)

    def _respond_nat_pmp(self, data: bytes, client: str, epoch: int, now: float) -> bytes:
        opcode = data[1]
        if opcode == 0:
            return struct.pack("!BBHI", 0, 0x80, SUCCESS, epoch) + socket.inet_aton(self._outside)
        if opcode not in (1, 2) or len(data) != 12:
            return struct.pack("!BBHI", 0, 0x80 | opcode, 5, epoch)
        port, suggested, lifetime = struct.unpack_from("!HHI", data, 4)
        mapping = self._map(Inside(client, 17 if opcode == 1 else 6, port), suggested, lifetime, b"", now)
        if mapping is None:
            return struct.pack("!BBHIHHI", 0, 0x80 | opcode, NOT_AUTHORIZED, epoch, port, 0, 0)
        return struct.pack(
            "!BBHIHHI", 0, 0x80 | opcode, SUCCESS, epoch, port, mapping.external, int(mapping.until - now)
        )

    def _map(self, inside: Inside, suggested: int, lifetime: int, nonce: bytes, now: float) -> Mapping | None:
        """Create, renew or delete a port mapping. Return None for another client's mapping or a bad protocol."""
        mapping = self.mappings.get(inside)
        if inside.protocol not in NAMES or (mapping is not None and mapping.nonce != nonce):
            return None
        if not lifetime:
            self.mappings.pop(inside, None)
            return Mapping(0, now, nonce)
        if mapping is None:
            taken = {each.external for at, each in self.mappings.items() if at.protocol == inside.protocol}
            external = suggested or inside.port
            while external in taken:
                external = external % 65535 + 1
            mapping = self.mappings[inside] = Mapping(external, now, nonce)
        mapping.until = now + min(lifetime, LONGEST)
        return mapping


def serve(inside: str, control: PortControl, changed: Callable[[], None]) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.bind((inside, PORT))
        udp.settimeout(1.0)
        print("ready", flush=True)
        while True:
            if control.expire(time.monotonic()):
                changed()
            try:
                data, client = udp.recvfrom(1100)
            except TimeoutError:
                continue
            response = control.respond(data, client[0], time.monotonic())
            changed()  # apply the rules before the client gets the response
            if response:
                udp.sendto(response, client)


def main() -> None:
    """Answer PCP and NAT-PMP requests from the machines behind this router."""
    parser = argparse.ArgumentParser()
    parser.add_argument("inside")
    parser.add_argument("outside")
    parser.add_argument("--only-nat-pmp", action="store_true")
    options = parser.parse_args()
    control = PortControl(options.outside, time.monotonic(), only_nat_pmp=options.only_nat_pmp)

    def forward() -> None:
        rules = (
            f"ip daddr {options.outside} {NAMES[at.protocol]} dport {mapping.external} dnat to {at.host}:{at.port};"
            for at, mapping in control.mappings.items()
        )
        subprocess.run(["nft", "-f", "-"], input=_RULES.format(rules=" ".join(rules)), text=True, check=True)

    serve(options.inside, control, forward)


if __name__ == "__main__":
    main()
