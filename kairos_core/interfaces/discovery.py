"""The interface of discovery plugins, and their access to the node."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass

from kairos_core.interfaces.discovery_host import DiscoveryResources, ExternalAddressSource, RelayedAddressSource
from kairos_core.model import Address, Finding


@dataclass(frozen=True, slots=True)
class RendezvousNames:
    """The rendezvous names that a discovery plugin must announce now, and those that it must search for.

    A name is 26 lower-case base32 characters. Names rotate with the token's epochs and reveal nothing about the token.
    """

    announce: tuple[str, ...]
    accept: frozenset[str]


class DiscoveryHost(DiscoveryResources, ABC):
    """A discovery plugin's access to the node: provides the names to announce, and receives the addresses found."""

    port: int

    @property
    def is_waiting(self) -> bool:
        """True if the node is waiting for more peers. A discovery plugin should then search every few seconds."""
        return False

    @abstractmethod
    def names(self) -> RendezvousNames:
        """Return the current rendezvous names: the rotating names under which members find each other."""

    @abstractmethod
    async def changed(self) -> None:
        """Wait until the result of `names()` changes."""

    @abstractmethod
    def found(self, address: Address) -> None:
        """Report a possible peer address. Cheap; duplicates and this node's own addresses are allowed."""

    def knock(self, address: Address) -> None:
        """Report a possible peer address that is untrusted, or that is behind a NAT and needs hole punching.

        The node sends datagrams to it for ten seconds, and opens a stream only if it gets a reply. Otherwise like
        `found`.
        """
        self.found(address)


class Discovery(RelayedAddressSource, ExternalAddressSource, ABC):
    """Finds peer addresses. They are only hints: the gossip protocol decides whether a peer is alive."""

    @abstractmethod
    async def run(self, beacon: DiscoveryHost) -> None:
        """Announce this node and search for peers until cancelled, then withdraw the announcement.

        `beacon` is the discovery host. Raises NetworkError if it cannot start; the node reports the error, and calls
        this method again after five seconds.
        """

    def examine(self) -> Sequence[Finding]:
        """Return findings for `kairos doctor`, even if no agent is running. Must be cheap and send nothing."""
        return ()
