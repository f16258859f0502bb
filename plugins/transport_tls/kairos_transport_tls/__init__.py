"""Kairos transport: TLS 1.3 streams and UDP datagrams on one port number.

authority.py   certificates derived from a network key; der.py encodes them
contexts.py    TLS contexts for each accepted key, selected by the client's server name (SNI)
handshake.py   the TLS handshake of a connection
stream.py      a stream of messages and its greeting; frames.py delimits the messages
dialer.py      outbound streams: dial_race.py tries TCP (tcp_dial.py) and reliable UDP
admission.py   inbound streams and their limits
sockets.py     binding and addresses; datagrams.py sends and receives UDP
reliable_udp/  streams over UDP, for peers that are unreachable by TCP
transport.py   the Transport that combines these parts
"""

from kairos_core import Register, Transport, hookimpl
from kairos_transport_tls.drops import TlsDrop
from kairos_transport_tls.settings import TlsSettings
from kairos_transport_tls.transport import TlsTransport

__all__ = ["TlsDrop", "TlsSettings", "TlsTransport", "register_transport"]


@hookimpl
def register_transport(register: Register[Transport]) -> None:
    """Register the transport plugin `tls`."""
    register("tls", TlsTransport, settings=TlsSettings, section="p2p.transport")
