"""Selects the endpoints at which peers outside the LAN can reach this node (the ledger field `seen`). No I/O."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from kairos_core import Address


@dataclass(slots=True)
class OutsideEndpoints:
    """This node's external endpoints, as DHT nodes and peers report them."""

    mirrored: Address | None = None
    """The endpoint that DHT nodes observe. Used until a peer reports one."""
    reported: tuple[str, ...] = ()
    """The endpoints that peers observe."""
    seen: tuple[str, ...] = ()
    """The endpoints that this node has published."""

    def told(self, mapped: Address | None, own_hosts: Collection[str]) -> tuple[str, ...]:
        """Return this node's external (NAT) endpoints to publish in the ledger, without its local addresses.

        A port forwarded by the router (`mapped`) comes first: only it is the same for all peers with any kind of NAT,
        and peers read only the first few endpoints.
        """
        seen = self.reported or ((str(self.mirrored),) if self.mirrored is not None else ())
        outside = dict.fromkeys((*((str(mapped),) if mapped is not None else ()), *seen))
        return tuple(text for text in outside if text.rpartition(":")[0].strip("[]") not in own_hosts)
