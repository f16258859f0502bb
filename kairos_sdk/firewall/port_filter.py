"""Previews and removes the rules of `p2p.vpn.firewall`. Commands use this even if the plugin `firewall` is missing."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from kairos_core.agent.plan_preview import closed_ports_of
from kairos_core.config import Config
from kairos_core.errors import NetworkError
from kairos_core.host.netlink import interface_addresses
from kairos_core.model import NodePlan, Preview
from kairos_core.registry.registry import PluginRegistry
from kairos_sdk.firewall.rules import TABLE, PortFilter
from kairos_sdk.host.nftables import find_nft
from kairos_sdk.kernel.nft import delete_table

__all__ = ["CHECK_INTERVAL", "MARKER", "remove_port_filter", "with_vpn_addresses"]

logger = logging.getLogger(__name__)

MARKER = "firewall"
"""A file in the state directory: the table may be loaded. Without it, nft is never run to clean up."""

CHECK_INTERVAL = 30.0
"""Seconds between two reads of the interfaces and addresses that the rules name."""


def port_filter_of(config: Config, plugins: PluginRegistry, previews: Iterable[tuple[NodePlan, Preview]]) -> PortFilter:
    """Return the filter for Kubernetes' ports, even if `p2p.vpn.firewall` is off. Raises KairosError."""
    return PortFilter.of(closed_ports_of(config, plugins, previews))


def with_vpn_addresses(ports: PortFilter) -> PortFilter:
    """Add the VPN's IPv6 subnet. It is derived from the token, so only the interface has it."""
    own = (each.own for each in interface_addresses() if each.interface == ports.interface)
    found = [str(each.network) for each in own if each.version == 6 and not each.is_link_local]
    return replace(ports, vpn_networks=(*ports.vpn_networks, *found))


async def remove_port_filter(state: Path) -> list[str]:
    """Delete the nftables table if the agent of this state directory loaded it. Return a list of the steps done.

    Raises KairosError.
    """
    marker = state / MARKER
    if not os.access(marker, os.F_OK):  # also False if this user cannot read the directory
        return []
    if find_nft() is None:
        logger.warning(
            "nft is no longer installed, so the nftables table %s cannot be deleted and stays until the next reboot",
            TABLE,
        )
    else:
        try:
            await delete_table(TABLE)
        except NetworkError as error:
            advice = f"As root, run: nft delete table {TABLE}"
            raise NetworkError(
                f"cannot remove the firewall rules that block Kubernetes' ports: {error}. {advice}"
            ) from None
    marker.unlink(missing_ok=True)
    return [f"removed the nftables table {TABLE}: Kubernetes' ports are no longer restricted to the VPN"]
