"""Tests of the DNS server on loopback: plain records, EdgeVPN's regex records, and forwarded queries."""

from __future__ import annotations

import random
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from dns import asyncquery, flags, message, rcode
from kairos_names.answers import Resolver
from kairos_names.patterns import Patterns
from kairos_names.server import MAX_PENDING, DnsServer
from kairos_names.zone import make_zone

from kairos_core import Address, NetworkError
from kairos_testing.ports import free_port

STORED = {
    "db.internal": {"A": "10.1.0.9", "MX": "5 db.kairos", "AAAA": "no address"},
    r"^www\.kairos\.$": {"CNAME": "db.kairos"},
    "circle.kairos": {"CNAME": "circle.kairos"},
    "long.kairos": {"TXT": " ".join(["x" * 200] * 4)},
    "odd.kairos": 7,
}


def resolver(stored: dict = STORED, upstream: Address | None = None) -> Resolver:
    patterns = Patterns()
    patterns.update(stored)
    return Resolver(make_zone([], {"db": ["10.1.0.50", "fd00::5"], "*.apps": ["10.1.0.7"]}, ""), patterns, upstream)


@asynccontextmanager
async def serving(source: Resolver, address: Address | None = None) -> AsyncIterator[Address]:
    address = address or Address("127.0.0.1", free_port())
    async with DnsServer(lambda wire, is_datagram: source.answer(wire, is_datagram=is_datagram)).listening(address):
        yield address


async def ask(server: Address, question: str, by=asyncquery.udp) -> str:
    reply = await by(message.make_query(*question.split()), server.host, 60, server.port)
    cut = ["truncated"] if reply.flags & flags.TC else []
    return " ".join([rcode.to_text(reply.rcode()), *cut, *(str(each) for records in reply.answer for each in records)])


@pytest.mark.parametrize(
    ("question", "expected"),
    [
        ("DB.Kairos A", "NOERROR 10.1.0.50"),
        ("db.kairos AAAA", "NOERROR fd00::5"),
        ("a.b.apps.kairos A", "NOERROR 10.1.0.7"),
        ("a.apps.kairos AAAA", "NOERROR"),
        ("odd.kairos A", "NXDOMAIN"),
        ("db.internal A", "NOERROR 10.1.0.9"),
        ("db.internal MX", "NOERROR 5 db.kairos."),
        ("db.internal AAAA", "SERVFAIL"),
        ("evil-dbxinternal.example.com A", "REFUSED"),
        ("www.kairos A", "NOERROR db.kairos. 10.1.0.50"),
        ("circle.kairos A", "SERVFAIL"),
        ("db.kairos TXT CH", "NOTIMP"),
    ],
)
async def test_udp_and_tcp_queries_get_the_expected_answer(question: str, expected: str) -> None:
    async with serving(resolver()) as server:
        assert await ask(server, question) == await ask(server, question, asyncquery.tcp) == expected


async def test_queries_outside_the_kairos_domain_are_forwarded_upstream() -> None:
    far = resolver({".*": STORED["long.kairos"]})
    async with serving(far) as upstream, serving(resolver({}, upstream)) as server:
        assert await ask(server, "far.test TXT") == "NOERROR truncated"
        assert (await ask(server, "far.test TXT", asyncquery.tcp)).count("x") == 800
        assert await ask(server, "far.kairos TXT") == "NXDOMAIN"


@pytest.mark.parametrize("pattern", ["(a+)+b", ".*" * 40 + "b", "((a?){9999}){99999}b"])
async def test_a_regex_record_is_disabled_after_it_times_out_once(pattern: str) -> None:
    source, question = resolver({pattern: {"A": "10.0.0.6"}, "a+.kairos": {"A": "10.1.0.1"}}), "a" * 60 + ".kairos A"
    async with serving(source) as server:
        began = time.thread_time()
        assert await ask(server, question) == "SERVFAIL"
        assert time.thread_time() - began < 1
        assert await ask(server, question) == "NOERROR 10.1.0.1"
    assert source.patterns.faults == [f"the pattern {pattern!r} takes too long to match and is ignored"]


@pytest.mark.parametrize("pattern", ["(\x1b", "[[:alpha:]]", "a{99999999999}", "(?u)a"])
def test_an_invalid_regex_record_is_reported(pattern: str) -> None:
    (fault,) = resolver({pattern: {"A": "10.0.0.6"}}).patterns.faults
    assert fault.isprintable()


async def test_the_dns_server_tolerates_malformed_queries_and_ignores_responses() -> None:
    source, chance = resolver(), random.Random(1)
    for _ in range(300):
        wire = bytearray(message.make_query("www.kairos", "A", use_edns=True, id=1).to_wire())
        wire[chance.randrange(len(wire))] = chance.randrange(256)
        if answer := await source.answer(bytes(wire), is_datagram=True):
            assert await source.answer(answer, is_datagram=True) is None


async def test_the_dns_server_keeps_answering_after_many_consecutive_queries() -> None:
    async with serving(resolver()) as server:
        with pytest.raises(NetworkError, match="in use"):
            await serving(resolver(), server).__aenter__()
        for by in (asyncquery.udp, asyncquery.tcp) * (MAX_PENDING + 1):
            assert await ask(server, "db.kairos A", by) == "NOERROR 10.1.0.50"
