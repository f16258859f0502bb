"""Measures the traffic of the VPN's tunnels, for the status."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from kairos_core.agent.traffic import MAX_ACCOUNTS, Account, Traffic
from kairos_core.health.connectivity import members_of

KEEP_ABSENT = 24 * 3600
"""Seconds for which a peer without a tunnel keeps its counter. A bridge has a new ID each time that it starts."""


class TunnelMeter:
    """Converts the byte counters of tunnels into monotonic totals and rates.

    The counters are read only on request: a rate is the mean since an earlier request, or since the start.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._read_at = clock()
        self._accounts: dict[str, dict[str, Account]] = {}
        self._counters: dict[tuple[str, str], tuple[int, int]] = {}
        self._seen_at: dict[tuple[str, str], float] = {}  # by network and peer

    def read(self, states: Mapping[str, Mapping[str, Any]]) -> dict[str, dict[str, Traffic]]:
        """Return the tunnel traffic by network plugin and peer ID.

        WireGuard clients (guests) and peers that have long been absent share the empty key.
        """
        now = self._clock()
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
                        account = self._account(network, str(member.get("peer") or ""), now)
                        account.add(self._read_at, received - old_in, sent - old_out)
        self._read_at = now
        self._merge_absent(now)
        return {name: {peer: each.traffic(now) for peer, each in of.items()} for name, of in self._accounts.items()}

    def _account(self, network: str, peer: str, now: float) -> Account:
        accounts = self._accounts.setdefault(network, {})
        if not peer or (peer not in accounts and len(accounts) >= MAX_ACCOUNTS):
            return accounts.setdefault("", Account())
        self._seen_at[network, peer] = now
        return accounts.setdefault(peer, Account())

    def _merge_absent(self, now: float) -> None:
        """Free the counters of absent peers. Their bytes stay in the network's total, which must never decrease."""
        for network, peer in [key for key, at in self._seen_at.items() if now - at > KEEP_ABSENT]:
            del self._seen_at[network, peer]
            self._account(network, "", now).absorb(self._accounts[network].pop(peer))
