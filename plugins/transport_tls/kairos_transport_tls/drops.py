"""The reasons why the TLS transport drops a connection or datagram. `kairos_core.Drop` has the common reasons."""

from enum import StrEnum


class TlsDrop(StrEnum):
    """The reason why a connection was refused, or a datagram was lost."""

    # inbound connections
    NOT_TLS = "not_tls"
    """A connection did not start a TLS 1.3 handshake. This is harmless, and usually a port scan."""
    ABANDONED = "abandoned"
    """A client aborted the TLS handshake. Compare the tokens of the machines."""
    CROWDED = "crowded"
    """Over 64 TLS handshakes were open, so the oldest was closed. The port is being flooded."""
    TOO_MANY_STREAMS = "too_many_streams"
    """A peer opened over 32 streams, or all peers together over 512. Read that peer's log."""
    NO_DESCRIPTORS = "no_descriptors"
    """No file descriptor or memory was free for a connection. Raise `LimitNOFILE`."""

    # reliable UDP, which carries streams when TCP is blocked
    NO_SUCH_PIPE = "no_such_pipe"
    """A datagram belonged to a reliable UDP stream that has closed, or that predates a restart. This is harmless."""
    TOO_MANY_PIPES = "too_many_pipes"
    """Over 1024 reliable UDP streams were opened. The port is being flooded."""
    BEYOND_WINDOW = "beyond_window"
    """A reliable UDP stream sent data beyond the receive window. The peer is faulty or hostile."""

    # outbound datagrams
    UNREACHABLE = "unreachable"
    """A datagram could not be sent. This is normal for other networks; otherwise check routes and the firewall."""
    SEND_BUFFER_FULL = "send_buffer_full"
    """The socket's send buffer was full. The link is saturated."""
    PATH_MTU = "path_mtu"
    """A datagram was too large for the network path. A link has an MTU under 1280."""
    NOT_AN_ADDRESS = "not_an_address"
    """A datagram was addressed to a host name. This is harmless: only streams resolve names."""
