"""The background job that publishes DNS names. If `p2p.dns` is off, only this module and the settings are imported."""
# ruff: noqa: PLC0415

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path

from kairos_core import Finding, Job, JobHost
from kairos_core.interfaces.job import ReservedPort
from kairos_names.settings import DNS_PORT, NamesSettings, Switch

USED_MARK = "names-used"
"""Marker file in the state directory: names were written, and must be removed when `p2p.dns` is turned off."""


class Names(Job):
    """Publishes the network's names in the hosts file, a DNS server and CoreDNS. Paths are relative to `root`."""

    def __init__(self, switch: Switch, settings: NamesSettings, root: Path = Path("/")) -> None:
        self._is_on = switch.dns
        self._settings = settings
        self._root = root
        self._findings: dict[str, Finding] = {}

    async def run(self, host: JobHost) -> None:
        mark = host.state_directory / USED_MARK
        if not self._is_on and not mark.exists():
            return
        from kairos_names.publisher import Publisher

        publisher = Publisher(host, self._settings, self._root, self._findings)
        if self._is_on:
            mark.touch(0o600)
            await publisher.run()
        else:
            await publisher.withdraw()
            mark.unlink()

    def examine(self) -> Sequence[Finding]:
        return tuple(self._findings.values())

    def reserved_ports(self) -> Sequence[ReservedPort]:
        if not self._is_on or not self._settings.port:
            return ()
        # A Pi-hole in the cluster may still serve the LAN on port 53.
        return [
            ReservedPort(f"{number}/{protocol}", "DNS", is_only_in_vpn=number == DNS_PORT)
            for number in sorted({DNS_PORT, self._settings.port})
            for protocol in ("tcp", "udp")
        ]

    def remove(self) -> Sequence[str]:
        from kairos_names.hosts_file import HostsFile
        from kairos_names.redirect import remove_tables

        hosts = HostsFile(self._root)
        done = [f"removed the names from {hosts.path}"] if hosts.clear() else []
        tables = asyncio.run(remove_tables()) if self._root == Path("/") else []
        return done + [f"removed the nftables table {table}" for table in tables]
