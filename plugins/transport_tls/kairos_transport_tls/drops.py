"""The reasons why the TLS transport drops a connection or datagram. `kairos_core.Drop` has the common reasons."""

from enum import StrEnum


class TlsDrop(StrEnum):
    """The reason why a connection was refused, or a datagram was lost."""

    # inbound connections
    NOT_TLS = "not_tls"  # no TLS 1.3 handshake: a port scan, a browser, noise
    ABANDONED = "abandoned"  # the client aborted the handshake, usually because it has a different token
    CROWDED = "crowded"  # evicted by newer connections before its handshake finished
    TOO_MANY_STREAMS = "too_many_streams"  # the stream limit for one peer, or for all peers, was reached
    NO_DESCRIPTORS = "no_descriptors"  # this process or machine has no more file descriptors or memory
    # reliable UDP, which carries streams when TCP is blocked
    NO_SUCH_PIPE = "no_such_pipe"  # for a closed connection, or one of an earlier process
    TOO_MANY_PIPES = "too_many_pipes"  # a new connection over the limit
    BEYOND_WINDOW = "beyond_window"  # data beyond the advertised receive window
    # outbound datagrams
    UNREACHABLE = "unreachable"  # no route, no such interface, IPv6 disabled, or blocked by a local firewall
    SEND_BUFFER_FULL = "send_buffer_full"  # sent faster than the network interface can transmit
    PATH_MTU = "path_mtu"  # larger than the path MTU known to the kernel
    NOT_AN_ADDRESS = "not_an_address"  # a host name: only streams resolve names
