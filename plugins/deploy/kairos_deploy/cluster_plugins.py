"""Reads a running cluster's choice of plugins, so that a new machine gets the same."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import click

from kairos_deploy.bridge import Bridge

SYNC_TIME = 15.0
"""Seconds in which a bridge that has just started must learn the inventory of a master."""


async def read_master_inventories(bridge: Bridge) -> list[Any]:
    """Return the masters' inventories; a worker has no say. Warn if there are none, as without the plugin fleet."""
    deadline = time.monotonic() + SYNC_TIME
    while time.monotonic() < deadline:
        machines = (await bridge.get("rollouts")).get("machines", ())
        masters = {each["peer"] for each in machines if each["is_master"]}
        # From the ledger, because the bridge may still run a version whose route `inventory` lacks the plugins.
        inventories = await bridge.get("ledger/fleet-inventory")
        if known := masters & inventories.keys():
            return [inventories[peer] for peer in known]
        await asyncio.sleep(0.2)
    click.echo(
        "Warning: no master reports its plugins, so new machines also get those that the cluster may omit. "
        "To keep one off, list it in p2p.plugins.disabled.",
        err=True,
    )
    return []
