"""The node's implementation of `TransportHost`."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterator

from kairos_core.crypto.keyring import Keyring, NetworkKey
from kairos_core.errors import NetworkError, ProtocolError
from kairos_core.interfaces import Stream, TransportHost
from kairos_core.interfaces.discovery_host import Receive
from kairos_core.model import Address
from kairos_core.net.drops import Drop
from kairos_core.runtime.gossip_driver import GossipDriver

logger = logging.getLogger(__name__)

KRPC = b"d"
"""The first byte of a datagram of KRPC, a bencoded dictionary. Ours begin with their version, which is 1."""


class NodeTransportHost(TransportHost):
    """Passes incoming datagrams to the driver, and incoming streams to the sessions."""

    def __init__(
        self, driver: GossipDriver, keyring: Keyring, receive: Receive, accept: Callable[[Stream], None]
    ) -> None:
        self.identity = driver.gossip.identity
        self._clock = driver.clock
        self._keyring = keyring
        self._drops = driver.gossip.drops
        self.receive = receive
        self.accept = accept
        self._krpc_receiver: Receive | None = None

    def network_keys(self) -> tuple[NetworkKey, ...]:
        return self._keyring.accepted(self._clock.now())

    @contextlib.contextmanager
    def lane(self, receive: Receive) -> Iterator[None]:
        """Route DHT (KRPC) datagrams to a discovery plugin. Raises NetworkError if another plugin receives them."""
        if self._krpc_receiver is not None:
            raise NetworkError(
                "two discovery plugins want to receive DHT (KRPC) messages on the node's UDP socket. Add one of the "
                "two to p2p.plugins.disabled"
            )
        self._krpc_receiver = receive
        try:
            yield
        finally:
            self._krpc_receiver = None

    def datagram_received(self, data: bytes, source: Address) -> None:
        if self._krpc_receiver is None or not data.startswith(KRPC):
            self.receive(data, source)
            return
        try:
            self._krpc_receiver(data, source)
        except ProtocolError as error:
            self._drops[error.drop] += 1
        except Exception:  # a plugin bug must not stop the transport, nor let a non-member fill the log
            if not self._drops[Drop.UNHANDLED]:
                logger.exception("a discovery plugin failed to handle a datagram")
            self._drops[Drop.UNHANDLED] += 1

    def stream_accepted(self, stream: Stream) -> None:
        self.accept(stream)

    def dropped(self, drop: str) -> None:
        self._drops[drop] += 1
