"""Checks whether this machine's firewall lets WireGuard guests reach the VPN's UDP port.

Two nodes need no rule for that port: both send first, and a firewall admits replies. A node does not know where a phone
is, so the phone's first packet must pass the firewall.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from kairos_core.host.lan_addresses import LanAddress, lan_addresses
from kairos_core.model import Finding, Severity
from kairos_sdk.firewall.iptables import read_all_rules
from kairos_sdk.firewall.required_ports import RequiredPorts, examine_firewall
from kairos_sdk.firewall.rules import is_of_kairos
from kairos_sdk.host.nftables import Ruleset
from kairos_sdk.host.ufw import read_ufw

__all__ = ["check_guest_port"]


def check_guest_port(port: int) -> Finding:
    """Read the firewall's rules, and say whether they admit this UDP port. It blocks while nft and iptables run."""
    return examine_guest_port(port, read_all_rules(), read_ufw(), lan_addresses())


def examine_guest_port(port: int, ruleset: Ruleset | None, ufw: str, lan: Sequence[LanAddress]) -> Finding:
    """Return a finding on whether these rules admit the UDP port, with the commands that open it. No I/O."""
    of_others = ruleset and [entry for entry in ruleset if not is_of_kairos(entry)]
    found = examine_firewall(of_others, ufw, RequiredPorts((f"{port}/udp",)), lan)
    if found.verdict is Severity.WRONG:
        found = replace(found, message=f"WireGuard guests cannot connect to this node: {found.message}, the VPN's port")
    return replace(found, check="VPN guest port")
