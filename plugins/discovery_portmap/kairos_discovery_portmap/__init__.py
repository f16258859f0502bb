"""Requests port mappings from the router, so that peers in other networks can reach this machine directly.

messages.py  drops.py       requests, responses, and the reasons for dropping a response
pcp.py  nat_pmp.py          the wire format of each protocol
client.py                   the state machine for the mappings at one router, without I/O
gateway.py                  the default gateway, and whether port mapping applies to it and is allowed
session.py  discovery.py    the drivers: a socket to the router, and the discovery `portmap`
upnp/                       the fallback for a router that supports neither protocol
"""

from kairos_core import Discovery, Register, hookimpl
from kairos_discovery_portmap.discovery import PortmapDiscovery
from kairos_discovery_portmap.drops import PortmapDrop

__all__ = ["PortmapDiscovery", "PortmapDrop", "register_discovery"]


@hookimpl
def register_discovery(register: Register[Discovery]) -> None:
    """Register the discovery plugin `portmap`."""
    register("portmap", PortmapDiscovery, feature="port-mapping")
