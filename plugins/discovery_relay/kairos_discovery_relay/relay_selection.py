"""Selects the relays to use. If `p2p.relays` is unset, it uses relays that other nodes publish in the ledger or DHT."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from itertools import chain

from kairos_core import Address, DiscoveryHost

TOPIC = "relays"
"""The topic in which a member lists, under `at`, the relays through which it can be reached."""

MAX_RELAYS = 4
"""Maximum number of relays that a node connects to. More would only add load on the relays."""

MAX_ADDRESS = 300
"""Maximum length of an address: up to 253 characters for a DNS name (RFC 1123), and six for the port."""

_HOST = re.compile(rb"[\w.:%-]+")


def relays_to_use(configured: Sequence[str], beacon: DiscoveryHost) -> tuple[str, ...]:
    """Return the relays to connect to, and publish the configured ones to other nodes."""
    wanted = tuple(dict.fromkeys(configured))[:MAX_RELAYS]
    published = {peer: tuple(_checked(entry.get("at"))) for peer, entry in beacon.published(TOPIC).items()}
    own = published.pop(beacon.me, ()) if beacon.me is not None else ()
    if own != wanted:
        beacon.publish(TOPIC, {"at": list(wanted)} if wanted else None)
    hints = beacon.relay_hints
    hints.named = wanted or tuple(sorted({*_remote(chain(*published.values()))}))[:MAX_RELAYS]
    known = list(dict.fromkeys((*hints.named, *_remote(_checked(hints.found)))))
    return wanted or tuple(sorted(known[:MAX_RELAYS]))


def is_local(host: str) -> bool:
    """Return True if a host is an IP address that is valid only on one machine or link, such as loopback."""
    try:
        ip = ip_address(host.partition("%")[0])
    except ValueError:
        return host == "localhost"
    if isinstance(ip, IPv6Address):
        ip = ip.ipv4_mapped or ip
    return ip.is_loopback or ip.is_unspecified or ip.is_link_local or ip.is_multicast


def _remote(relays: Iterable[str]) -> Iterator[str]:
    return (relay for relay in relays if not is_local(Address.parse(relay).host))


def _checked(named: object) -> Iterator[str]:
    """Yield the valid addresses in another node's relay list."""
    for text in named[:MAX_RELAYS] if isinstance(named, list | tuple) else ():
        with suppress(ValueError):
            if isinstance(text, str) and len(text) <= MAX_ADDRESS:
                address = Address.parse(text)
                if _HOST.fullmatch(address.host.encode("idna")):  # the resolver would raise on a bad name
                    yield str(address)
