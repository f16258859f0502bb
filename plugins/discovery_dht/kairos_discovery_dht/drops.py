"""The reasons for which the DHT node drops a datagram; `kairos status -v` counts each."""

from enum import StrEnum


class DhtDrop(StrEnum):
    """The reason why this node has dropped a datagram of the DHT."""

    MALFORMED = "dht_malformed"
    """A DHT message was invalid. This is harmless: every DHT node gets some."""
    UNASKED = "dht_unasked"
    """A DHT response was late or not requested. The link to the DHT is slow."""
    READ_ONLY = "dht_read_only"
    """A query arrived from the public DHT, in which this node is read-only. This is harmless."""
    FLOODED = "dht_flooded"
    """Over 200 queries of one host, or 2000 in all, arrived in 10 s. For a large site, add a second DHT address."""
