"""Keeps this Kairos away from a cluster that has a version of Kairos or k3s that it does not support."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping, Sequence
from typing import Any

from kairos_app.api.minimum_version import member_versions, refuse_old_versions
from kairos_app.cli.output import printable
from kairos_deploy.bridge import Bridge
from kairos_deploy.cluster_plugins import SYNC_TIME
from kairos_deploy.machine import Machine
from kairos_deploy.new_config import k3s_upgrader
from kairos_deploy.preflight import is_installed
from kairos_deploy.processes import DeployError
from kairos_sdk.engine.supported_versions import refusal_of_members


async def refuse_old_kairos(machines: Sequence[Machine], bridge: Bridge) -> None:
    """Raise ControlError if a member's Kairos is too old, even one that is offline or not among the `machines`."""
    status = await bridge.status()
    versions = member_versions(status) if status else []
    for machine in filter(is_installed, machines):  # a bridge that has just started may not know all members yet
        versions += machine.status.versions or [(machine.name, machine.facts.get("build"))]
    refuse_old_versions(versions)


async def refuse_old_members(machines: Sequence[Machine], bridge: Bridge) -> None:
    """Raise DeployError if a member runs such a k3s, even one that is offline or not among the `machines`."""
    nodes = [each for each in machines if is_installed(each) and each.facts.get("kubernetes")]
    known = await _inventories(bridge, {each.status.peer for each in nodes if each.status.is_ready})
    named = {each.status.peer for each in nodes}
    versions = [(each["name"], each["kubernetes"]) for peer, each in known.items() if peer not in named]
    versions += [(each.name, each.facts.get("k3s")) for each in nodes]
    if refusal := refusal_of_members(k3s_upgrader(), versions):
        raise DeployError(printable(refusal))


async def _inventories(bridge: Bridge, expected: set[str]) -> Mapping[str, Any]:
    """Return the members' inventories. A bridge that has just started needs a moment. Without fleet, there are none."""
    deadline = time.monotonic() + SYNC_TIME
    while (listed := await bridge.get("rollouts")) and time.monotonic() < deadline:
        members = {each["peer"] for each in listed["machines"]}
        known = await bridge.get("inventory")
        if known and expected <= members:
            return known
        await asyncio.sleep(0.2)
    return await bridge.get("inventory")
