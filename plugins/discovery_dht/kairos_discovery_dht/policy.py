"""How a node behaves in a DHT of one's own, and as a guest in the public one. Pure."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Policy:
    """The services that this node gives to a DHT, and the rates of its queries."""

    is_public: bool
    """Whether the DHT belongs to strangers. Then this node is read-only (BEP 43): it stores nothing, and answers no
    query. The hosts in `bootstrap` are asked only while few other nodes are known."""
    to_one: int
    """Queries in ten seconds to one host. libtorrent blocks an address for five minutes after 50 datagrams in that
    time, and the machines of a site share theirs."""
    steady: float
    """Seconds between lookups of a page, times the members with a record there, who take turns. In this time one of
    them notices a newcomer behind a NAT, or the other half of a split network. Lowering it costs more queries."""

    stagger: float
    """Seconds between the first lookups of two pages. The first page is that of the epoch, where members are; the
    others are for clocks that are wrong. Raising it spares the DHT most questions of a start that goes well."""
    apart: float
    """How many times more seldom than the first page this node reads the others, as long as it looks for peers and
    they have no member."""


OWN = Policy(is_public=False, to_one=40, steady=10.0, stagger=0.2, apart=10 / 3)
PUBLIC = Policy(is_public=True, to_one=12, steady=30.0, stagger=4.0, apart=10.0)
