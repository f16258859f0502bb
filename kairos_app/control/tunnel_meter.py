"""Measures the traffic of the VPN's tunnels, for the status."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from kairos_core.agent.traffic import MAX_ACCOUNTS, Account, Traffic
from kairos_core.health.connectivity import members_of


class TunnelMeter:
    """Converts the byte counters of tunnels into monotonic totals and rates.

    The counters are read only on request: a rate is the mean since an earlier request, or since the start.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._read_at = clock()
        self._accounts: dict[str, dict[str, Account]] = {}
        self._counters: dict[tuple[str, str], tuple[int, int]] = {}

    def read(self, states: Mapping[str, Mapping[str, Any]]) -> dict[str, dict[str, Traffic]]:
        """Return the tunnel traffic by network plugin and peer ID. WireGuard clients (guests) share the empty key."""
        before = self._counters
        self._counters = {}
        for network, state in states.items():
            for member in members_of(state):
                match member:
                    case {"key": str(key), "received": int(received), "sent": int(sent)}:
                        self._counters[network, key] = received, sent
                        old_in, old_out = before.get((network, key), (0, 0))
                        if received < old_in or sent < old_out:  # the data plane has restarted
                            old_in = old_out = 0
                        account = self._account(network, str(member.get("peer") or ""))
                        account.add(self._read_at, received - old_in, sent - old_out)
        now = self._read_at = self._clock()
        return {name: {peer: each.traffic(now) for peer, each in of.items()} for name, of in self._accounts.items()}

    def _account(self, network: str, peer: str) -> Account:
        accounts = self._accounts.setdefault(network, {})
        return accounts.setdefault(peer if peer in accounts or len(accounts) < MAX_ACCOUNTS else "", Account())
