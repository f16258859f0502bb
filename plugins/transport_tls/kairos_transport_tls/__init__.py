"""Kairos transport: TLS 1.3 streams and UDP datagrams on one port number.

authority.py   the certificates that follow from a network key       der.py   their DER encoding
contexts.py    TLS contexts, one pair for each accepted key, chosen by the client's server name (SNI)
handshake.py        a connection up to the end of its TLS handshake
frames.py      bytes of a stream <-> whole messages
stream.py      a stream, and the greeting that opens it
dialer.py    streams we open: a dial_race.py between TCP, along a tcp_dial.py, and a pipe
admission.py   streams that peers open, and their limits
sockets.py     binding and addresses         datagrams.py   the datagram lane
pipes/         streams over datagrams, for peers that no TCP reaches
transport.py   all of it as one Transport
"""

from kairos_core import Register, Transport, hookimpl
from kairos_transport_tls.drops import TlsDrop
from kairos_transport_tls.settings import TlsSettings
from kairos_transport_tls.transport import TlsTransport

__all__ = ["TlsDrop", "TlsSettings", "TlsTransport", "register_transport"]


@hookimpl
def register_transport(register: Register[Transport]) -> None:
    """Offer the transport `tls`."""
    register("tls", TlsTransport, settings=TlsSettings, section="p2p.transport")
