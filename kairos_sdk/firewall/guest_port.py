"""Checks whether this machine's firewall lets WireGuard guests reach the VPN's UDP port.

Two nodes need no rule for that port: both send first, and a firewall admits replies. A node does not know where a phone
is, so the phone's first packet must pass the firewall.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from kairos_core.host.lan_addresses import LanAddress, lan_addresses
from kairos_core.model import Finding, Severity
from kairos_sdk.firewall.iptables import has_legacy_rules, read_all_rules
from kairos_sdk.firewall.required_ports import RequiredPorts, examine_firewall
from kairos_sdk.firewall.rules import is_of_kairos
from kairos_sdk.host.nftables import Ruleset
from kairos_sdk.host.ufw import read_ufw
from kairos_sdk.kernel.events import NFTABLES, Subscription

UNWATCHED_INTERVAL = 180.0
"""Seconds after which rules count as changed if the kernel does not report their changes, as with iptables-legacy.
A lower value notices an opened port sooner, but each check starts up to seven programs."""


class FirewallChanges:
    """Tells, without starting a program, whether `check_guest_port` may now give another answer. Close after use.

    Create it in the event loop, before the check.
    """

    def __init__(self) -> None:
        self._began = time.monotonic()
        self._is_notified = False
        self._subscription: Subscription | None = None
        with suppress(OSError):
            self._subscription = Subscription(NFTABLES, self._note)
        self._ufw = read_ufw()
        self._lan = lan_addresses()

    def has_changed(self) -> bool:
        """Return True if the rules or the LAN addresses may have changed since this object was created."""
        if self._is_notified or read_ufw() != self._ufw or lan_addresses() != self._lan:
            return True
        is_watched = self._subscription is not None and not has_legacy_rules()
        return not is_watched and time.monotonic() >= self._began + UNWATCHED_INTERVAL

    def close(self) -> None:
        if self._subscription is not None:
            self._subscription.close()

    def _note(self, datagram: bytes | None) -> None:
        self._is_notified = True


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
