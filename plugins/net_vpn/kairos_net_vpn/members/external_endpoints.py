"""The field `seen` of this node's entry: the endpoints at which peers outside of its LAN reach it. Pure."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from kairos_core import Address


@dataclass(slots=True)
class OutsideEndpoints:
    """This node's external endpoints, as DHT nodes and peers report them."""

    mirrored: Address | None = None
    """Where DHT nodes see the socket: counts until a peer reports an endpoint."""
    reported: tuple[str, ...] = ()
    """Where peers see this node."""
    seen: tuple[str, ...] = ()
    """The endpoints that this node has published."""

    def told(self, mapped: Address | None, own_hosts: Collection[str]) -> tuple[str, ...]:
        """Return the endpoints to publish, without this node's own addresses: the rest are a NAT's.

        First comes the one from which a router forwards (`mapped`): it alone is the same for all peers, whatever the
        NAT does, and peers read only the first few.
        """
        seen = self.reported or ((str(self.mirrored),) if self.mirrored is not None else ())
        outside = dict.fromkeys((*((str(mapped),) if mapped is not None else ()), *seen))
        return tuple(text for text in outside if text.rpartition(":")[0].strip("[]") not in own_hosts)
