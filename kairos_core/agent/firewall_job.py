"""Loads the rules of `p2p.vpn.firewall` into the kernel, keeps them there, and removes them."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import Iterable
from itertools import chain
from pathlib import Path

from kairos_core.agent.assembly import network_block
from kairos_core.agent.plan_preview import possible_roles, preview_roles
from kairos_core.config import Config
from kairos_core.errors import NetworkError
from kairos_core.firewall.rules import DELETE_TABLE, INSTALL_NFT, TABLE, PortFilter
from kairos_core.host.commands import Command
from kairos_core.host.lan_addresses import default_interface, lan_addresses
from kairos_core.host.nftables import find_nft
from kairos_core.interfaces.job import Job, JobHost
from kairos_core.model import Inbound, NodePlan, Preview, Role
from kairos_core.registry.builtin_names import elastic_ips, feature_of, is_used_by_kubernetes, wants_firewall
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import PluginRegistry
from kairos_core.registry.selection import selected_names

logger = logging.getLogger(__name__)

MARKER = "firewall"
"""A file in the state directory: the table may be loaded. Without it, nft is never run to clean up."""

CHECK_INTERVAL = 30.0
"""Seconds between two checks that the table is still loaded: `nft flush ruleset`, which a restart of the nftables
service runs, deletes it. Raising it leaves the ports open for longer after that."""

NFT_TIMEOUT = 20.0


def port_filter_of(config: Config, plugins: PluginRegistry, previews: Iterable[tuple[NodePlan, Preview]]) -> PortFilter:
    """Return the firewall's port filter for the engine plans, even if `p2p.vpn.firewall` is off. Raises KairosError."""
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
        self._loaded = ""

    async def run(self, host: JobHost) -> None:
        if not wants_firewall(self._config):
            await remove_port_filter(host.state_directory)
            return
        try:
            await self._maintain(host)
        except asyncio.CancelledError:
            if not host.is_needed:
                await remove_port_filter(host.state_directory)
            raise

    async def _maintain(self, host: JobHost) -> None:
        while host.me.role is None and await _is_loaded():  # the previous agent's table may cover a manually set role
            await _wait_for_role_change(host, None)
        while True:
            role = host.me.role
            wanted = await asyncio.to_thread(self._wanted, role)
            while host.me.role == role:
                await self._ensure(wanted, host.state_directory)
                await _wait_for_role_change(host, role)

    async def _ensure(self, wanted: PortFilter, state: Path) -> None:
        if not wanted.is_effective:
            await remove_port_filter(state)
            return
        script = wanted.script(lan_addresses(), default_interface())
        if script != self._loaded or not await _is_loaded():
            await _load(script, state)
            logger.info("firewall: %s", wanted)
            self._loaded = script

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
        logger.warning("nft is no longer installed, so the table %s stays until the next reboot", TABLE)
    elif reason := await _nft(DELETE_TABLE):
        raise NetworkError(f"cannot open Kubernetes' ports again: {reason}. As root, run: nft delete table {TABLE}")
    marker.unlink(missing_ok=True)
    return [f"removed the nftables table {TABLE}: Kubernetes' ports are no longer restricted to the VPN"]


async def _wait_for_role_change(host: JobHost, role: Role | None) -> None:
    """Wait until this node's role changes, for at most CHECK_INTERVAL seconds."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(CHECK_INTERVAL):
            async for _ in host.changes():
                if host.me.role != role:
                    return


async def _load(script: str, state: Path) -> None:
    """Replace the firewall's nftables table. Raises KairosError."""
    problem = "p2p.vpn.firewall is on, but Kubernetes' ports are open"
    if find_nft() is None:
        raise NetworkError(f"{problem}: nft is missing. To fix it, {INSTALL_NFT}, or set p2p.vpn.firewall: false")
    (state / MARKER).touch()
    if reason := await _nft(script):
        raise NetworkError(f"{problem}: {reason}. Use a kernel with nf_tables, or set p2p.vpn.firewall: false")


async def _is_loaded() -> bool:
    if (nft := find_nft()) is None:
        return False
    _, rules, _ = await Command((nft, f"list chain {TABLE} input"), timeout=NFT_TIMEOUT).complete()
    return "jump" in rules


async def _nft(script: str) -> str:
    """Run nft commands; return the error message, or "" on success. Raises KairosError."""
    code, _, errors = await Command((find_nft() or "nft", script), timeout=NFT_TIMEOUT).complete()
    reason = errors.strip().partition("\n")[0]
    return f"nft failed ({reason})" if code else ""


def _union(groups: Iterable[Iterable[str]]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(chain.from_iterable(groups)))
