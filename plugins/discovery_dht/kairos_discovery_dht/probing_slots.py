"""Stores requests for NAT probing in the slots of an address list. No I/O.

    body: flags u8 | run u16 | host 4 | the offer's target 4 | the offer's port u16 | zeros 2

A body of zeros withdraws the request. There is no room for the wanted hosts, so a request asks all other sites.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address

from kairos_discovery_dht.address_record import AddressList, RequestSlot
from kairos_sdk.probing.requests import Offer, Request

_BODY = struct.Struct("!BH4s4sH2x")
_WITHDRAWN = bytes(_BODY.size)
_ASKS = 1
_SYMMETRIC = 2


def read_slots(pages: Iterable[AddressList], own_host: str) -> dict[bytes, Request]:
    """Return each member's newest request, as it applies to the site at `own_host`."""
    newest = {slot.author: slot.body for slot in sorted(slot for page in pages for slot in page.requests.values())}
    return {author: _decode(body, own_host) for author, body in newest.items() if body != _WITHDRAWN}


def write_slot(pages: Sequence[AddressList], author: bytes, request: Request | None, unix_now: float) -> bool:
    """Put a member's request into the lists, or withdraw it. Return True if a list has changed."""
    body = _encode(request) if request is not None else _WITHDRAWN
    # A list keeps the newest requests, so this one must be the newest even if this node's clock is behind.
    since = max([int(unix_now), *(page.latest + 1 for page in pages)])
    has_changed = False
    for page in pages:
        before = page.requests.get(author)
        if (before.body if before else _WITHDRAWN) != body:
            page.add_requests(RequestSlot(min(since, (1 << 32) - 1), author, body))
            has_changed |= page.requests.get(author) != before
    return has_changed


def _encode(request: Request) -> bytes:
    flags = (_ASKS if request.wanted else 0) | (_SYMMETRIC if request.is_symmetric else 0)
    target, port = request.offer or (0, 0)
    return _BODY.pack(flags, request.run, IPv4Address(request.host).packed, IPv4Address(target).packed, port)


def _decode(body: bytes, own_host: str) -> Request:
    flags, run, host, target, port = _BODY.unpack(body)
    return Request(
        host=str(IPv4Address(host)),
        run=run,
        is_symmetric=bool(flags & _SYMMETRIC),
        wanted=frozenset([own_host] if flags & _ASKS else []),
        offer=Offer(str(IPv4Address(target)), port) if port else None,
    )
