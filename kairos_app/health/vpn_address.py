"""The finding about a machine that could not lease its configured VPN address. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import IPv4Address

from kairos_core.model import Command, Finding, FindingKind, Remedy, Severity

_ADDRESS_TAKEN = FindingKind("vpn-address-taken", is_per_machine=True)


def examine_vpn_address(missed: IPv4Address | None, name: str) -> Iterator[Finding]:
    """Report the configured address `missed` of the machine `name`, which has another one."""
    if missed is not None:
        message = f"{name} does not have its configured VPN address {missed}, because another machine has that"
        advice = "remove or replace that machine, or change p2p.vpn.env.ADDRESS. See: "
        remedy = Remedy(advice, Command("kairos status"))
        yield Finding("VPN address", Severity.WRONG, message, remedy, kind=_ADDRESS_TAKEN, subject=name)
