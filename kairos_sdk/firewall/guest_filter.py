"""Enforces the access rules of WireGuard clients (guests) with nftables, for any VPN plugin. Source: nft(8).

A guest has a tunnel to every node, so every node filters. The VPN checks source addresses, so they identify the guest.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Network, collapse_addresses, ip_network
from pathlib import Path
from typing import Any

from kairos_core.errors import KairosError
from kairos_core.host.netlink import interface_addresses
from kairos_core.model import Finding, FindingKind, Severity
from kairos_core.net.guest_access import INTERNET, NODES, AccessRule, GuestAccess
from kairos_core.net.prefixes import NEVER_ROUTED, Prefix
from kairos_core.net.vpn_settings import VpnSettings
from kairos_core.system.files import is_present
from kairos_sdk.firewall.rules import INSTALL_NFT
from kairos_sdk.host.nftables import find_nft
from kairos_sdk.kernel.nft import delete_table
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredState

__all__ = ["FilteredGuest", "GuestFilter"]

logger = logging.getLogger(__name__)

TABLE_PREFIX = "kairos_guests_"
"""Name prefix of a table, and of its script in the state directory. Without a script, nft is never run."""

_CONTESTED = "another program keeps changing their nftables table"
_PRIVATE = tuple(map(IPv4Network, ("10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "198.18.0.0/15")))
_FAMILIES = {4: "ip", 6: "ip6"}
_PING = {4: "icmp type echo-request", 6: "icmpv6 type echo-request"}

_GUESTS_BLOCKED = FindingKind("guests-blocked", is_per_machine=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class FilteredGuest:
    """A WireGuard client (guest) with restricted access: its rules, and the source addresses that it may use."""

    access: GuestAccess
    sources: frozenset[Prefix]


class GuestFilter:
    """Filters WireGuard clients (guests) with nftables. To block them on errors, a VPN plugin repeats two steps:

    1. Accept no source address from the guests that `blocked` returns, and wait until that is in effect.
    2. Call `load`, also after each check of `kernel`, and every few seconds. If it returns True, start again.
    """

    def __init__(
        self,
        settings: VpnSettings,
        state_directory: Path,
        *,
        address: IPv4Address,
        ula: IPv6Network | None,
        kernel: KernelReconciler | None = None,
    ) -> None:
        """Set up the filter for WireGuard clients. `address` is this node's VPN address; `ula` is the IPv6 prefix."""
        self._settings = settings
        self._address = address
        self._own = [ip_network(address), *([ip_network(ula.network_address + int(address))] if ula else [])]
        self._file = state_directory / (TABLE_PREFIX + re.sub(r"[^A-Za-z0-9]", "_", settings.interface))
        self._covered: frozenset[Prefix] = frozenset()
        self._kernel = kernel or KernelReconciler()
        self._error = ""
        self.table = f"inet {self._file.name}"
        self.is_in_use = is_present(self._file)
        """Whether the nftables table may be in the kernel. An earlier agent process may have loaded it."""

    def blocked(self, guests: Mapping[bytes, FilteredGuest]) -> set[bytes]:
        """Return the public keys of the WireGuard clients to block, because their filter rules are not loaded."""
        return {key for key, guest in guests.items() if not guest.sources <= self._covered}

    async def load(self, guests: Mapping[bytes, FilteredGuest]) -> bool:
        """Load the WireGuard clients' rules; return True if the blocked clients changed. `examine()` reports errors."""
        if not (guests or self.is_in_use):
            return False
        before = self._covered
        sources = frozenset(each for guest in guests.values() for each in guest.sources)
        self._covered &= sources
        self.is_in_use = True
        try:
            error = await self._apply(guests.values())
        except (KairosError, OSError) as failure:
            error = str(failure)
        if guests and error and error != self._error:
            logger.warning("WireGuard guests with access rules cannot reach this node: %s", error)
        self._covered = frozenset() if error else sources
        self._error = error if guests else ""
        self.is_in_use = bool(guests or error)
        return self._covered != before

    def describe(self, access: GuestAccess) -> dict[str, Any]:
        """Return the status fields that describe what a WireGuard client (guest) may access."""
        return {"allow": access.texts, "blocked": access.is_restricted and bool(self._error)}

    def examine(self) -> Iterator[Finding]:
        """Yield a finding while WireGuard clients are blocked because their firewall rules cannot be loaded."""
        if self._error:
            remedy = INSTALL_NFT if find_nft() is None else "use a kernel with nf_tables and connection tracking"
            remedy = "see the finding 'kernel state'" if self._error == _CONTESTED else remedy
            yield Finding(
                "VPN guests",
                Severity.WRONG,
                f"WireGuard guests with access rules are blocked: {self._error}",
                remedy,
                kind=_GUESTS_BLOCKED,
            )

    @staticmethod
    async def remove(state_directory: Path) -> None:
        """Delete the nftables tables of this state directory's agent. Call it only after the VPN interface is gone."""
        for file in state_directory.glob(f"{TABLE_PREFIX}*"):  # noqa: ASYNC240 - a small directory
            try:
                await _delete(file)
            except (KairosError, OSError) as error:
                logger.warning("%s. As root, run: nft delete table inet %s", error, file.name)

    async def _apply(self, guests: Collection[FilteredGuest]) -> str:
        """Load or delete the nftables table that filters WireGuard clients. Return why it is not loaded, or ""."""
        script = self._make_script(guests) if guests else ""
        if script and (not is_present(self._file) or self._file.read_text() != script):
            self._file.touch(0o600)
            self._file.write_text(script)
        self._kernel.want("guests", DesiredState(tables={self.table: script} if script else {}))
        await self._kernel.load_tables()
        if not guests:
            await _delete(self._file)  # also a table of the previous agent
            return ""
        return "" if self._kernel.has_table(self.table) else self._kernel.table_failures.get(self.table, _CONTESTED)

    def _make_script(self, guests: Collection[FilteredGuest]) -> str:
        """Return the nft commands that create the table that filters WireGuard clients (guests).

        Priority -150 is after connection tracking and before DNAT, so rules see the address that the guest asked for.
        An allowed packet returns, so where the sources of two guests overlap, it must pass the rules of both.
        """
        groups: dict[GuestAccess, set[Prefix]] = {}
        for guest in guests:
            groups.setdefault(guest.access, set()).update(guest.sources)
        entry = f'iifname "{self._settings.interface}"'
        everyone = [source for sources in groups.values() for source in sources]
        chains = {
            "prerouting": [
                "type filter hook prerouting priority -150; policy accept;",
                *(f"{entry} {match} jump guests" for _, match in _matches("saddr", everyone)),
            ],
            # icmpv6 is a keyword of nft. The name ipv6-icmp needs /etc/protocols, which minimal systems lack.
            "guests": ["ct direction reply return", "ct state related meta l4proto { icmp, icmpv6 } return"],
        }
        for number, (access, sources) in enumerate(groups.items()):
            chains["guests"] += [f"{match} jump rules_{number}" for _, match in _matches("saddr", sources)]
            allowed = (line for rule in access.rules or () for line in self._allow(rule))
            chains[f"rules_{number}"] = [*allowed, "counter drop"]
        body = "".join(f"chain {name} {{\n" + "\n".join(lines) + "\n}\n" for name, lines in chains.items())
        return f"table {self.table} {{\n{body}}}\n"

    def _allow(self, rule: AccessRule) -> Iterator[str]:
        for version, match in self._destinations(rule.target):
            if rule.ports is None:
                yield f"{match} return"
            else:
                yield f"{match} meta l4proto {{ {rule.protocol or 'tcp, udp'} }} th dport {{ {rule.ports} }} return"
                yield f"{match} {_PING[version]} return"

    def _destinations(self, target: str | Prefix) -> Iterator[tuple[int, str]]:
        if target == INTERNET:  # an exit node carries only IPv4, and its LAN may have public addresses
            offered = (route for route in self._settings.routes if route.prefixlen)
            local = (*offered, self._settings.pool, *(each.own.network for each in interface_addresses()))
            return _matches("daddr !=", [each for each in (*_PRIVATE, *NEVER_ROUTED, *local) if each.version == 4])
        if isinstance(target, str):
            return _matches("daddr", self._own if target == NODES else ())
        return _matches("daddr", [target, *(self._own if self._address in target else ())])


def _matches(field: str, networks: Iterable[Prefix]) -> Iterator[tuple[int, str]]:
    """Yield (IP version, nftables match expression) for each IP version among these networks."""
    # Rebuilt from numbers: the zone of an IPv6 network is text from a peer.
    plain: list[Any] = [type(each)((int(each.network_address), each.prefixlen)) for each in networks]
    for version, family in _FAMILIES.items():
        if merged := ", ".join(map(str, collapse_addresses(each for each in plain if each.version == version))):
            yield version, f"{family} {field} {{ {merged} }}"


async def _delete(file: Path) -> None:
    if find_nft() is not None:
        await delete_table(f"inet {file.name}")
    file.unlink(missing_ok=True)  # noqa: ASYNC240 - one small file
