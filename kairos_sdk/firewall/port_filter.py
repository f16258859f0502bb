"""Previews and removes the firewall's rules. Commands use this even if the plugin `firewall` is missing."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_network
from pathlib import Path

from kairos_core.config import Config
from kairos_core.errors import NetworkError
from kairos_core.host.lan_interfaces import is_hardware
from kairos_core.host.netlink import interfaces
from kairos_core.model import NodePlan, Preview
from kairos_core.registry.registry import PluginRegistry
from kairos_sdk.firewall.boot_service import BootService
from kairos_sdk.firewall.rules import TABLE, PortFilter
from kairos_sdk.firewall.settings import Policy
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.nftables import find_nft
from kairos_sdk.kernel.nft import delete_table, remove_table
lazy from kairos_core.agent.plan_preview import closed_ports_of

logger = logging.getLogger(__name__)

MARKER = "firewall"
"""A file in the state directory: the table may be loaded. Without it, nft is never run to clean up."""

BOOT_SERVICE = "kairos-firewall"
"""The service that loads the table at boot."""

FORMER_MARKER = "private-ports"
"""The file with which 0.9.0 marks its second table, for applications. It lists the node ports that stay open."""

CHECK_INTERVAL = 30.0
"""Seconds between two reads of the interfaces and addresses that the rules name."""

STARTING_INTERVAL = 2.0
"""The same while the VPN or Kubernetes starts, or the user's own pod network may add a tunnel."""


def port_filter_of(config: Config, plugins: PluginRegistry, previews: Iterable[tuple[NodePlan, Preview]]) -> PortFilter:
    """Return the filter for Kubernetes' ports, even if `p2p.vpn.firewall` is off. Raises KairosError."""
    inbound = ((plan, each.inbound) for plan, each in previews)
    return PortFilter.of(closed_ports_of(config, plugins, inbound), Policy.of(config))


def with_interfaces(ports: PortFilter) -> PortFilter:
    """Add what only the kernel knows: the subnets of the VPN's interface, and the hardware without an address."""
    known = [ip_network(each) for each in ports.vpn_networks]
    subnets = []
    waiting = []
    for interface in interfaces():
        own = [each.own for each in interface.addresses if not each.own.is_link_local]
        if interface.name == ports.interface:
            subnets = [str(each.network) for each in own if not any(each.ip in network for network in known)]
        elif not own and is_hardware(interface.name):
            waiting.append(interface.name)
    return replace(ports, vpn_networks=(*ports.vpn_networks, *subnets), waiting_interfaces=tuple(waiting))


def check_interval(ports: PortFilter) -> float:
    """Return the seconds after which `with_interfaces` should be called again."""
    is_starting = ports.interface and not any(each.name == ports.interface and each.addresses for each in interfaces())
    return STARTING_INTERVAL if is_starting else CHECK_INTERVAL


async def remove_port_filter(state: Path) -> list[str]:
    """Delete the nftables table and its boot service, if the agent of this state directory has set them up.

    Return a list of the steps done. Raises KairosError.
    """
    done = await _remove_table(state)
    done += await finish_in_thread(remove_former_table, state)
    return done + await finish_in_thread(BootService(BOOT_SERVICE).remove, state / MARKER)


def remove_former_table(state: Path) -> list[str]:
    """Delete 0.9.0's table for applications, if it was set up. Return the steps done. Blocks. Raises ServiceError."""
    marker = state / FORMER_MARKER
    if not os.access(marker, os.F_OK):
        return []
    done = ["removed the nftables table inet kairos_apps"] if remove_table("inet kairos_apps") else []
    done += BootService("kairos-private-apps").remove()
    with suppress(OSError):  # a read-only disk must not stop the firewall
        marker.unlink()
    return done


async def _remove_table(state: Path) -> list[str]:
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
    return [f"removed the nftables table {TABLE}: the ports of Kubernetes and of its applications are open"]
