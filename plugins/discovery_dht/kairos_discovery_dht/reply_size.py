"""Keeps a DHT node from amplifying: a host on the internet gets no more bytes than it has sent. No I/O.

A query has about 100 bytes, and a reply with an item about 1000. So an attacker who forges a victim's address would get
ten times the traffic. A reply that does not fit is marked `tc` (truncated, as in DNS), and the client repeats its query
with padding (as in QUIC: RFC 9000, section 8.1).

A client that knows neither takes the item for missing, and writes its own version. If that write is refused as
outdated, its bytes pay for the client's next reply.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from ipaddress import ip_address

from kairos_core import Address
from kairos_discovery_dht.bencode import Value
from kairos_discovery_dht.krpc import Query, encode_reply

MAX_CREDITS = 1024
"""Clients whose refused writes are remembered. One that is pushed out writes again."""


def is_on_internet(address: Address) -> bool:
    return ip_address(address.host.partition("%")[0]).is_global


class ReplySizes:
    """Encodes the replies of the DHT node with the ID `me`."""

    def __init__(self, me: bytes) -> None:
        self._me = me
        self._credits: dict[Address, int] = {}  # oldest first

    def credit(self, source: Address, size: int) -> None:
        """Let the next reply with an item to this address be larger than its query, by `size` bytes."""
        self._credits.pop(source, None)
        self._credits[source] = size
        if len(self._credits) > MAX_CREDITS:
            del self._credits[next(iter(self._credits))]

    def encode(self, query: Query, source: Address, values: Mapping[bytes, Value]) -> bytes:
        """Return the most complete reply that the source may get."""
        if not is_on_internet(source):
            return encode_reply(query.transaction, self._me, source, values)
        limit = query.size + (self._credits.pop(source, 0) if b"v" in values else 0)
        for seen, fields in _shorter_and_shorter(source, values):
            reply = encode_reply(query.transaction, self._me, seen, fields)
            if len(reply) <= limit:
                break
        return reply


def _shorter_and_shorter(
    source: Address, values: Mapping[bytes, Value]
) -> Iterator[tuple[Address | None, Mapping[bytes, Value]]]:
    """Yield the forms of a reply. The last one is shorter than any valid query."""
    yield source, values
    # Members have all nodes of a private DHT in `p2p.bootstrap`, so these are not worth a second query.
    values = {key: value for key, value in values.items() if key not in (b"nodes", b"nodes6") and value != []}
    yield source, values
    if b"v" in values or b"values" in values:
        values = {b"token": values[b"token"], b"tc": 1}
        yield source, values
    yield None, values
