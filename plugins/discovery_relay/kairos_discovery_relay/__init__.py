"""The relay server, for nodes that cannot connect directly, and the discovery plugin that uses it.

frames.py            the wire protocol between a relay and its clients
drops.py             the reasons for dropping a frame or a connection
relay_selection.py   chooses the relays to use: the configured ones, or those that other nodes publish
discovery.py         the discovery `relay`; it imports client/ only if there is a relay to use
client/              the node's side: local addresses that are forwarded to peers through relays
server/              the relay server; `commands.py` and `offer.py` register it as `kairos relay`
"""

from kairos_core import Discovery, Register, hookimpl
from kairos_discovery_relay.discovery import RelayDiscovery, RelaySettings
from kairos_discovery_relay.drops import RelayDrop

__all__ = ["RelayDiscovery", "RelayDrop", "RelaySettings", "register_discovery"]


@hookimpl
def register_discovery(register: Register[Discovery]) -> None:
    """Register the discovery plugin `relay`."""
    register("relay", RelayDiscovery, settings=RelaySettings, section="p2p", feature="relaying")
