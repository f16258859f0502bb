"""The reasons for which the DHT node drops a datagram; `kairos status -v` counts each."""

from enum import StrEnum


class DhtDrop(StrEnum):
    """The reason why this node has dropped a datagram of the DHT."""

    MALFORMED = "dht_malformed"  # not a KRPC message
    UNASKED = "dht_unasked"  # a reply that matches no query of this node, or comes too late
    READ_ONLY = "dht_read_only"  # a query in the public DHT, where this node is read-only
    FLOODED = "dht_flooded"  # a query over the per-host or total reply limit
