"""Answers a DNS query from the .kairos zone, regex records, or the upstream server. Sources: RFC 1035, RFC 6891."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass

from dns import asyncquery, flags, message, name, opcode, rcode, rdata, rdataclass, rdatatype, rrset
from dns.exception import DNSException

from kairos_core import Address
from kairos_names.patterns import Patterns
from kairos_names.zone import DOMAIN, TTL, Zone

MAX_DATAGRAM = 1232
"""Maximum bytes of a UDP answer to a client that accepts more than 512. It fits the minimum IPv6 MTU."""

MAX_ALIASES = 4
"""Maximum number of CNAME records followed for one answer; this stops CNAME loops."""

UPSTREAM_TIMEOUT = 2.0
"""Seconds to wait for the upstream server. With a higher value, more queries pile up while that server is down."""

_ORIGIN = name.from_text(DOMAIN)


@dataclass(frozen=True, slots=True)
class Resolver:
    """Answers DNS queries from the .kairos zone first, then from regex records, then from the upstream server."""

    zone: Zone
    patterns: Patterns
    upstream: Address | None = None

    async def answer(self, wire: bytes, *, is_datagram: bool) -> bytes | None:
        """Return the answer to a DNS query, or None if the bytes are not a valid query."""
        try:
            query = message.from_wire(wire)
            reply = message.make_response(query, recursion_available=True, our_payload=MAX_DATAGRAM)
            reply.set_rcode(await self._resolve(query, reply))
            size = min(max(query.payload, 512), MAX_DATAGRAM) if is_datagram else 65535
            return reply.to_wire(max_size=size, prefer_truncation=True)
        except DNSException, ValueError:
            return None

    async def _resolve(self, query: message.Message, reply: message.Message) -> rcode.Rcode:
        if query.opcode() != opcode.QUERY or len(query.question) != 1 or query.question[0].rdclass != rdataclass.IN:
            return rcode.NOTIMP
        owner = query.question[0].name
        kind = query.question[0].rdtype
        with suppress(OSError, EOFError, DNSException):  # a slow pattern, malformed data, a silent upstream
            for _ in range(MAX_ALIASES):
                found = self._find(owner)
                if not found and not owner.is_subdomain(_ORIGIN):
                    return await self._forward(owner, reply)
                reply.flags |= flags.AA
                if texts := found.get(rdatatype.to_text(kind)):
                    reply.answer.append(_records(owner, kind, texts))
                if texts or "CNAME" not in found:
                    return rcode.NOERROR if found or owner == _ORIGIN else rcode.NXDOMAIN
                reply.answer.append(_records(owner, rdatatype.CNAME, found["CNAME"]))
                owner = reply.answer[-1][0].target
        reply.answer.clear()
        return rcode.SERVFAIL

    def _find(self, owner: name.Name) -> dict[str, list[str]]:
        """Return the DNS data of a name, keyed by record type. Raises TimeoutError."""
        text = owner.to_text(omit_final_dot=True).lower()
        if owner.is_subdomain(_ORIGIN) and (found := self.zone.find(owner.relativize(_ORIGIN).to_text().lower())):
            return {"A": [each for each in found if ":" not in each], "AAAA": [each for each in found if ":" in each]}
        return {kind: [data] for kind, data in self.patterns.find(text).items()}

    async def _forward(self, owner: name.Name, reply: message.Message) -> rcode.Rcode:
        if self.upstream is None:
            return rcode.NOERROR if reply.answer else rcode.REFUSED
        query = message.make_query(owner, reply.question[0].rdtype, payload=MAX_DATAGRAM)
        response, _ = await asyncquery.udp_with_fallback(
            query, self.upstream.host, UPSTREAM_TIMEOUT, self.upstream.port
        )
        reply.answer += response.answer
        reply.authority += response.authority
        return response.rcode()


def _records(owner: name.Name, kind: rdatatype.RdataType, texts: list[str]) -> rrset.RRset:
    """Parse record data in zone file syntax. Raises DNSException."""
    parsed = [rdata.from_text(rdataclass.IN, kind, text, origin=name.root, relativize=False) for text in texts]
    return rrset.from_rdata_list(owner, TTL, parsed)
