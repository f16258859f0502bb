"""Chooses the DNS server for the names outside .kairos. A phone sends all its queries to the nodes."""

from __future__ import annotations

import re
from collections.abc import Container
from contextlib import suppress
from ipaddress import IPv4Address, ip_address
from pathlib import Path

from kairos_core import Address
from kairos_names.settings import DNS_PORT


def find_upstream(configured: IPv4Address | None, root: Path, members: Container[str | None]) -> Address | None:
    """Return the configured server, or the first in resolv.conf(5). A member's would pass the query back."""
    if configured is not None:
        return None if configured.is_unspecified else Address(str(configured), DNS_PORT)
    with suppress(OSError, ValueError):
        for host in re.findall(r"^nameserver[ \t]+(\S+)", (root / "etc/resolv.conf").read_text(), re.MULTILINE):
            if host not in members:
                return Address(str(ip_address(host)), DNS_PORT)
    return None
