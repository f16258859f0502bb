"""Advises which ports to forward to this machine, and on which router. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from kairos_core.model import Finding, Severity

AT_OTHER_SITE = "forward the ports at the other site, where kairos doctor names them"


@dataclass(frozen=True, slots=True, kw_only=True)
class PortForward:
    """The UDP ports that `router` would have to forward to this machine's `address`."""

    router: str
    address: str
    ports: tuple[int, ...]
    is_symmetric: bool

    @property
    def advice(self) -> str:
        noun = "port" if len(self.ports) == 1 else "ports"
        ports = " and ".join(map(str, self.ports))
        forward = f"if the router {self.router} has a public address, forward its UDP {noun} {ports} to {self.address}"
        if self.is_symmetric:  # most likely a carrier's NAT, which the user cannot change
            return f"on a mobile connection, {AT_OTHER_SITE}. Otherwise, {forward}"
        return f"{forward}. Otherwise, {AT_OTHER_SITE}"


def examine_forward(forward: PortForward | None) -> Iterator[Finding]:
    """Name the ports even if this machine sees no problem, because the advice at another site refers to them."""
    if forward is not None:
        yield Finding(
            "port forwarding", Severity.OK, f"needed only if another site has no direct path: {forward.advice}"
        )
