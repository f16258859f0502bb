"""Kairos discovery across networks by a distributed hash table (DHT): BitTorrent's public one, or one's own.

bencode.py  krpc.py          KRPC messages of the mainline DHT (BEP 3, 5, 42, 44), encoded and decoded
lookup.py                    the iterative node lookup of Kademlia: which nodes to query next
address_record.py                      the members' addresses, encrypted and signed in one mutable item (BEP 44)
relay_list.py                the relays that a page names beside its members
pending_queries.py  rate_limit.py   queries that wait for a reply, and the rate limit on datagrams
record_poller.py                   the repeated lookup and update of one page
storage.py  contacts.py      the items that this node stores for the DHT, and the nodes that have replied
routing_table.py             the k-buckets that hold those nodes, from the `kademlia` package
policy.py  node_id.py        what differs in the public DHT: who is served, how often others are asked, which ID fits
nat.py  external_address.py            where others see this node's socket, and another socket of this machine
family.py                    what a node keeps twice, since IPv4 and IPv6 are separate DHTs
rendezvous.py                the whole DHT node as one state machine without IO
driver.py               the driver: runs that state machine on the real socket, clock and disk
bootstrap.py                 a node that only answers, without a token: `kairos relay` runs it
public.py                    where the public DHT is entered, and whether this machine may
discovery.py                 the discovery `dht`, which loads the modules above only if it may ask a DHT
"""

from kairos_core import Discovery, Register, hookimpl
from kairos_discovery_dht.discovery import DhtDiscovery
from kairos_discovery_dht.drops import DhtDrop
from kairos_discovery_dht.settings import DhtSettings

__all__ = ["DhtDiscovery", "DhtDrop", "DhtSettings", "register_discovery"]


@hookimpl
def register_discovery(register: Register[Discovery]) -> None:
    """Offer the discovery `dht`."""
    register("dht", DhtDiscovery, settings=DhtSettings, section="p2p", feature="global-discovery")
