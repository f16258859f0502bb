"""The abstract classes that plugins implement, and the host classes through which they access the node.

A plugin registers a factory for a provider (Discovery, Transport, LedgerStore, Network, Engine), and the node calls the
provider. The node passes it a host (DiscoveryHost, TransportHost, NetworkHost).
"""

from kairos_core.interfaces.discovery import Discovery, DiscoveryHost, RendezvousNames
from kairos_core.interfaces.engine import Engine, EngineService, Exits
from kairos_core.interfaces.ledger_store import LedgerStore, StoreBatch
from kairos_core.interfaces.network import Network, NetworkHost, PeerLink
from kairos_core.interfaces.transport import MAX_DATAGRAM, MAX_MESSAGE, Stream, Transport, TransportHost

__all__ = [
    "MAX_DATAGRAM",
    "MAX_MESSAGE",
    "Discovery",
    "DiscoveryHost",
    "Engine",
    "EngineService",
    "Exits",
    "LedgerStore",
    "Network",
    "NetworkHost",
    "PeerLink",
    "RendezvousNames",
    "StoreBatch",
    "Stream",
    "Transport",
    "TransportHost",
]
