"""The settings `p2p.dns` and `p2p.names`."""

from __future__ import annotations

from ipaddress import IPv4Address

from kairos_core import Settings, setting

DNS_PORT = 53


class Switch(Settings):
    """The setting `p2p.dns`, which enables DNS names."""

    dns: bool = setting(default=True, description="Give machines and pods names such as node-2.kairos.")


class NamesSettings(Settings):
    """The section `p2p.names`."""

    port: int = setting(default=7353, ge=0, le=65535, description="Port of the DNS server in the VPN; 0: no server.")
    upstream: IPv4Address | None = setting(
        default=None, description="DNS server for all other names; 0.0.0.0: refuse them. If unset: this machine's."
    )
