"""Reads the addresses of peers from DNS. Source: RFC 2782. Import it late, because dnspython is large."""

from __future__ import annotations

import asyncio
from typing import Any

from dns.asyncresolver import Resolver
from dns.exception import DNSException
from dns.resolver import NXDOMAIN, NoAnswer

from kairos_core import Address, NetworkError
from kairos_discovery_dns.settings import DnsSettings

MAX_RECORDS = 16
"""Records that are used of one answer. A node needs only one live peer, from which it learns of the others."""


async def look_up(settings: DnsSettings, default_port: int) -> list[Address]:
    """Return the listed peers. Without SRV records, they have the `default_port`. Raises NetworkError."""
    try:
        resolver = _resolver(settings.server)
        services = await _records(resolver, f"_kairos._udp.{settings.domain}", "SRV")
        if not services:
            return await _resolve(resolver, [Address(settings.domain, default_port)])
        hosts = [Address(str(each.target), each.port) for each in services if each.port and str(each.target) != "."]
        return await _resolve(resolver, hosts)
    except DNSException as error:
        reason = str(error).rstrip(".")
        raise NetworkError(f"cannot look up {settings.domain}: {reason}. Check the name and the DNS server") from error


def _resolver(server: str) -> Resolver:
    resolver = Resolver(configure=not server)
    if server:
        address = Address.parse(server)
        resolver.port = address.port
        resolver.nameservers = [address.host]
    return resolver


async def _resolve(resolver: Resolver, hosts: list[Address]) -> list[Address]:
    """Return the hosts' IP addresses. A failed query is an error only if the others have found nothing."""
    found: list[Address] = []
    errors: list[DNSException] = []

    async def ask(host: Address, kind: str) -> None:
        try:
            records = await _records(resolver, host.host, kind)
        except DNSException as error:
            errors.append(error)
        else:
            found.extend(Address(each.address, host.port) for each in records)

    await asyncio.gather(*(ask(host, kind) for host in hosts for kind in ("A", "AAAA")))
    if errors and not found:
        raise errors[0]
    return sorted(found, key=str)


async def _records(resolver: Resolver, name: str, kind: str) -> list[Any]:
    try:
        answer = await resolver.resolve(name, kind)
    except NXDOMAIN, NoAnswer:
        return []
    return list(answer.rrset or ())[:MAX_RECORDS]
