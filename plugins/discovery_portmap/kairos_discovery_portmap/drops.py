"""The reasons for which a datagram from the router is dropped; `kairos status -v` counts each."""

from enum import StrEnum


class PortmapDrop(StrEnum):
    """The reason why a datagram from the router was dropped."""

    MALFORMED = "portmap_malformed"  # not a valid PCP or NAT-PMP response
    UNASKED = "portmap_unasked"  # a response that matches no request of this node
