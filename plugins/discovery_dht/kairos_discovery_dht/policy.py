"""How a node behaves in a private DHT and in the public DHT."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Policy:
    """The rules for this node in one DHT: whether the node answers queries, and how often it sends queries."""

    is_public: bool
    """True for the public DHT. This node is then read-only (BEP 43): it stores nothing and answers no queries. The
    bootstrap hosts are queried only while few other nodes are known."""
    to_one: int
    """Queries per ten seconds to one host. libtorrent blocks an address for five minutes after 50 datagrams in that
    time, and all nodes of a site share one address."""
    steady: float
    """Average seconds between lookups of an address list by any of its members; each waits this long times their
    number. It determines how soon a new node behind NAT, or a healed partition, is noticed. A lower value costs more
    queries."""

    stagger: float
    """Seconds between the first lookups of successive address lists. The first list is the current epoch's; the others
    cover clock skew. A higher value saves most queries when startup goes well."""
    apart: float
    """While this node searches for peers, other epochs' empty lists are read this many times less often."""


OWN = Policy(is_public=False, to_one=40, steady=10.0, stagger=0.2, apart=10 / 3)
PUBLIC = Policy(is_public=True, to_one=12, steady=30.0, stagger=4.0, apart=10.0)
