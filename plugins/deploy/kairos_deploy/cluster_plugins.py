"""Reads a running cluster's choice of plugins, so that a new machine gets the same."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

import click

from kairos_deploy.bridge import Bridge

SYNC_TIME = 15.0
"""Seconds in which a bridge that has just started must learn the inventory of a master."""

_NAME = re.compile(r"[a-z0-9][a-z0-9-]{0,99}")


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterPlugins:
    """The distributions that all masters have, and those that all masters omit. A worker has no say."""

    installed: frozenset[str] = frozenset()
    omitted: frozenset[str] = frozenset()

    @classmethod
    async def read(cls, bridge: Bridge) -> ClusterPlugins:
        """Read the masters' inventories. Warn if there are none, as without the plugin fleet."""
        deadline = time.monotonic() + SYNC_TIME
        while time.monotonic() < deadline:
            machines = (await bridge.get("rollouts")).get("machines", ())
            masters = {each["peer"] for each in machines if each["is_master"]}
            # From the ledger, because the bridge may still run a version whose route `inventory` lacks the plugins.
            inventories = await bridge.get("ledger/fleet-inventory")
            if known := masters & inventories.keys():
                return cls.parse(inventories[peer] for peer in known)
            await asyncio.sleep(0.2)
        click.echo(
            "Warning: no master reports its plugins, so new machines also get those that the cluster may omit. "
            "To keep one off, list it in p2p.plugins.disabled.",
            err=True,
        )
        return cls()

    @classmethod
    def parse(cls, inventories: Iterable[Any]) -> ClusterPlugins:
        """Return what these inventories agree on. Only agents that run an archive newer than 0.5.0 list plugins."""
        listing = [each for each in inventories if isinstance(each, dict) and each.get("plugins")]
        if not listing:
            return cls()
        return cls(
            installed=frozenset.intersection(*(_names(each["plugins"]) for each in listing)),
            omitted=frozenset.intersection(*(_names(each.get("omitted_plugins")) for each in listing)),
        )


def _names(value: object) -> frozenset[str]:
    names = value if isinstance(value, list) else []
    return frozenset(name for name in names if isinstance(name, str) and _NAME.fullmatch(name))
