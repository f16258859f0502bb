"""Finds peers across networks through a distributed hash table (DHT): BitTorrent's public one, or a private one.

bencode.py  krpc.py                encode and decode the KRPC messages of the mainline DHT (BEP 3, 5, 42, 44)
lookup.py                          Kademlia's iterative node lookup: which nodes to query next
address_record.py                  the address list: members' addresses in one encrypted, signed item (BEP 44)
record_poller.py                   periodically reads and updates one address list
record_ids.py  member_watch.py     which member has written a record, and which listed members do not answer
pace.py                            when to read a list: in turns, and quickly after a peer was lost
pending_queries.py  rate_limit.py  queries that await a reply, and the rate limit on datagrams
storage.py                         the items that this node stores for other DHT nodes
reply_size.py                      keeps replies to the internet as short as their queries
contacts.py                        the known DHT nodes, in k-buckets from the `kademlia` package
policy.py  node_id.py              the public DHT's rules, bootstrap hosts and switch, and the IDs that it requires
nat.py  external_address.py        detect the NAT type, and the external address of a socket
probing.py  probing_slots.py       NAT probing for gossip, and its requests in an address list
family.py                          the state that is kept once for IPv4 and once for IPv6
rendezvous.py  driver.py           the DHT node as a state machine without I/O, and the driver that does its I/O
bootstrap.py                       a node that only answers queries and needs no token; `kairos relay` runs it
discovery.py                       the discovery `dht`; it imports the modules above only if a DHT is enabled
"""

from kairos_core import Discovery, Register, hookimpl
from kairos_discovery_dht.discovery import DhtDiscovery, DhtSettings
from kairos_discovery_dht.drops import DhtDrop

__all__ = ["DhtDiscovery", "DhtDrop", "DhtSettings", "register_discovery"]


@hookimpl
def register_discovery(register: Register[Discovery]) -> None:
    """Register the discovery plugin `dht`."""
    register("dht", DhtDiscovery, settings=DhtSettings, section="p2p", feature="global-discovery")
