"""The reasons for which a datagram from the router is dropped; `kairos status -v` counts each."""

from enum import StrEnum


class PortmapDrop(StrEnum):
    """The reason why a datagram from the router was dropped."""

    MALFORMED = "portmap_malformed"
    """The router sent a datagram that is neither PCP nor NAT-PMP. Update the router's firmware."""
    UNASKED = "portmap_unasked"
    """The router's response matched no pending request. This is harmless: the response was late."""
