"""How a node behaves in a private DHT and in the public one, and that DHT's bootstrap hosts and off switch."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

VARIABLE = "KAIROS_PUBLIC_DHT"
"""An environment variable of the agent. Any value except `on`, even a misspelt `off`, disables all queries to the
public DHT and the DNS lookups for it."""

BOOTSTRAP_VARIABLE = "KAIROS_DHT_BOOTSTRAP"
"""An environment variable for tests: the nodes (`HOST:PORT`, separated by commas) of a DHT that replaces the public
one, and is used with the same rules."""

ENTRIES = ("dht.libtorrent.org:25401", "dht.transmissionbt.com:6881", "router.bt.ouinet.work:6881")
"""The public bootstrap hosts, run by libtorrent, Transmission and Ouinet."""

FORMER_ENTRIES = ("dht.libtorrent.org:25401", "dht.transmissionbt.com:6881", "router.bittorrent.com:6881")
"""Other bootstrap hosts that a stored file of contacts may have for the public DHT. The last one no longer answers."""

PROBING_TOPIC = "probing"
"""The ledger topic of the requests for NAT probing. It is empty while all members are at one site."""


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
    """Seconds between lookups of an address list by any of its live members, which take turns.
    It determines how soon a new node behind NAT, or a healed partition, is noticed. A lower value costs more
    queries."""

    stagger: float
    """Seconds between the first lookups of successive address lists. The first list is the current epoch's; the others
    cover clock skew. A higher value saves most queries when startup goes well."""
    apart: float
    """While this node searches for peers, other epochs' empty lists are read this many times less often."""
    backoff: float = 1 / 15
    """The pause between lookups for a lost peer, as a fraction of the time since the loss. A lower value reconnects
    sooner after a long outage, and costs more queries for a machine that stays off."""
    may_probe: bool = True
    """The setting `p2p.nat_probing`."""


OWN = Policy(is_public=False, to_one=40, steady=10.0, stagger=0.2, apart=10 / 3)
PUBLIC = Policy(is_public=True, to_one=12, steady=30.0, stagger=2.0, apart=10.0)

METERED_FACTOR = 5
"""A node on a metered link that has peers reads the address lists this many times less often. With a higher value, it
notices a new node behind NAT later."""


def for_metered_link(policy: Policy) -> Policy:
    """Return a policy with fewer lookups for a node that has peers. A node without peers searches as fast as before."""
    return replace(policy, steady=policy.steady * METERED_FACTOR, backoff=policy.backoff * METERED_FACTOR)


def is_allowed(environment: Mapping[str, str]) -> bool:
    """Return True if this machine may use the public DHT. Check this before contacting any public host."""
    return environment.get(VARIABLE, "").strip().lower() in ("", "on")
