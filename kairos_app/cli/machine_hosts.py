"""Decides whether a host in a file, such as a kubeconfig, stops working when a machine is given up."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from kairos_app.api.client import ApiClient, NotFoundError
from kairos_core.interfaces.loss import Loss
from kairos_core.model import Address

__all__ = ["MachineHosts"]


class MachineHosts:
    """The names and the addresses of the nodes in the status, in the LAN and in the VPN. Raises KairosError."""

    def __init__(self, client: ApiClient) -> None:
        self._machines = {each["peer"]: each for each in client.status()["machines"] if each["kind"] == "node"}
        self._entries: Mapping[str, Any] = {}
        with suppress(NotFoundError):
            self._entries = client.get("ledger", "peers")

    def knows_addresses(self, peer: str) -> bool:
        """Return False for a machine whose addresses are unknown, because it has been offline for a day."""
        return peer in self._machines and peer in self._entries

    def machines_at(self, host: str) -> set[str]:
        """Return the peer IDs of the machines that have this name or address."""
        return {peer for peer in self._machines if self._is_kept_by_successor(host, peer) or host in self._lan(peer)}

    def goes_with(self, host: str, loss: Loss) -> bool:
        """Return True if `host` leads to the lost machine, and to no machine afterwards.

        If its addresses are unknown, this is assumed of every host that belongs to no other machine.
        """
        machines = self.machines_at(host)
        if loss.peer not in machines:
            return not machines and not self.knows_addresses(loss.peer)
        if loss.successor and self._is_kept_by_successor(host, loss.peer):
            return False
        return not any(self._machines[peer]["alive"] for peer in machines - {loss.peer})

    def _is_kept_by_successor(self, host: str, peer: str) -> bool:
        """Return True for a machine's name and for its address in the VPN."""
        machine = self._machines[peer]
        is_vpn_address = host == machine["address"] and host not in self._lan(peer)
        return is_vpn_address or host.lower().partition(".")[0] == machine["name"].lower().partition(".")[0]

    def _lan(self, peer: str) -> set[str]:
        entry = self._entries.get(peer)
        published = entry.get("addresses") if isinstance(entry, dict) else None
        return _hosts_of([self._machines[peer]["underlay"], *(published if isinstance(published, list) else ())])


def _hosts_of(addresses: Iterable[object]) -> set[str]:
    hosts = set()
    for each in addresses:
        with suppress(ValueError):
            hosts.add(Address.parse(str(each)).host)
    return hosts
