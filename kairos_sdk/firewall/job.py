"""Loads the rules of `p2p.vpn.firewall` into the kernel, keeps them there, and removes them."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import Iterable, Sequence
from itertools import chain
from pathlib import Path

from kairos_core.agent.assembly import network_block
from kairos_core.agent.plan_preview import possible_roles, preview_roles
from kairos_core.config import Config
from kairos_core.errors import NetworkError
from kairos_core.host.lan_addresses import default_interface, lan_addresses
from kairos_core.interfaces.job import Job, JobHost
from kairos_core.model import Finding, Inbound, NodePlan, Preview, Role
from kairos_core.registry.builtin_names import elastic_ips, feature_of, is_used_by_kubernetes, wants_firewall
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import PluginRegistry
from kairos_core.registry.selection import selected_names
from kairos_sdk.firewall.rules import INSTALL_NFT, TABLE, PortFilter
from kairos_sdk.host.nftables import find_nft
from kairos_sdk.kernel.nft import delete_table, run_nft
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredState

logger = logging.getLogger(__name__)

MARKER = "firewall"
"""A file in the state directory: the table may be loaded. Without it, nft is never run to clean up."""

CHECK_INTERVAL = 30.0
"""Seconds between two reads of the LAN interfaces, which the rules name."""


def port_filter_of(config: Config, plugins: PluginRegistry, previews: Iterable[tuple[NodePlan, Preview]]) -> PortFilter:
    """Return the filter for Kubernetes' ports, even if `p2p.vpn.firewall` is off. Raises KairosError."""
    p2p, listed = network_block(config), list(previews)
    offers = plugins.select(Kind.NETWORK, selected_names(Kind.NETWORK, config, p2p, plugins))
    overlays = (offer for offer in offers if feature_of(offer) == "overlay" and is_used_by_kubernetes(offer, p2p))
    interfaces = (offer.create(config.settings).preview().interface for offer in overlays)
    inbounds = [preview.inbound for _, preview in listed]
    return PortFilter(
        interface=next(filter(None, interfaces), ""),
        inbound=Inbound(
            _union(each.ports for each in inbounds),
            _union(each.networks for each in inbounds),
            _union(each.api for each in inbounds),
        ),
        endpoints=_union((elastic_ips(config), filter(None, (plan.attachment.endpoint for plan, _ in listed)))),
    )


class PortFilterJob(Job):
    """Blocks Kubernetes' ports outside the VPN. The rules cover all possible roles, so they load before Kubernetes.

    The nftables table stays if the agent exits while Kubernetes keeps running.
    """

    def __init__(self, config: Config, plugins: PluginRegistry) -> None:
        self._config, self._plugins = config, plugins
        self._kernel = KernelReconciler()

    def examine(self) -> Sequence[Finding]:
        return tuple(self._kernel.examine(explained={TABLE}))

    async def run(self, host: JobHost) -> None:
        if not wants_firewall(self._config):
            await remove_port_filter(host.state_directory)
            return
        try:
            async with self._kernel.running():
                await self._maintain(host)
        except asyncio.CancelledError:
            if not host.is_needed:
                await remove_port_filter(host.state_directory)
            raise

    async def _maintain(self, host: JobHost) -> None:
        # The previous agent's table may cover a manually set role.
        if host.me.role is None and (previous := await _loaded_table()):
            while host.me.role is None:
                await self._load(previous, host.state_directory)
                await _wait_for_role_change(host, None)
        while True:
            role = host.me.role
            wanted = await asyncio.to_thread(self._wanted, role)
            while host.me.role == role:
                await self._ensure(wanted, host.state_directory)
                await _wait_for_role_change(host, role)

    async def _ensure(self, wanted: PortFilter, state: Path) -> None:
        if not wanted.is_effective:
            self._kernel.want("firewall", DesiredState())
            await self._kernel.load_tables()
            await remove_port_filter(state)
        elif await self._load(wanted.script(lan_addresses(), default_interface()), state):
            logger.info("firewall: %s", wanted)

    async def _load(self, script: str, state: Path) -> bool:
        """Keep the firewall's nftables table loaded. Return True if that changed the table. Raises KairosError."""
        if find_nft() is None:
            raise NetworkError(
                "p2p.vpn.firewall is on, but Kubernetes' ports are open: the nft command is missing. "
                f"To fix it, {INSTALL_NFT}, or set p2p.vpn.firewall: false"
            )
        self._kernel.want("firewall", DesiredState(tables={TABLE: script}))
        if self._kernel.has_table(TABLE):
            return False
        (state / MARKER).touch()
        await self._kernel.load_tables()
        if reason := self._kernel.table_failures.get(TABLE):
            raise NetworkError(
                f"p2p.vpn.firewall is on, but Kubernetes' ports are open: {reason}. Use a kernel with nf_tables, or "
                "set p2p.vpn.firewall: false"
            )
        return self._kernel.has_table(TABLE)

    def _wanted(self, role: Role | None) -> PortFilter:
        """Return the port filter for all roles that this node may get, and for its current (perhaps manual) role."""
        roles = dict.fromkeys((*possible_roles(self._config, self._plugins), *([role] if role else [])))
        return port_filter_of(self._config, self._plugins, preview_roles(self._config, self._plugins, roles))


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


async def _wait_for_role_change(host: JobHost, role: Role | None) -> None:
    """Wait until this node's role changes, for at most CHECK_INTERVAL seconds."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(CHECK_INTERVAL):
            async for _ in host.changes():
                if host.me.role != role:
                    return


async def _loaded_table() -> str:
    """Return the nft commands of the firewall's table in the kernel, or "" if it is missing or empty."""
    try:
        listed = await run_nft(f"list table {TABLE}")
    except NetworkError:
        return ""
    return listed if "jump" in listed else ""


def _union(groups: Iterable[Iterable[str]]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(chain.from_iterable(groups)))
