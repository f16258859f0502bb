"""Steps that change the objects in Kubernetes."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from kairos_testing.lifecycle.commands import perform
from kairos_testing.lifecycle.hosts import CLUSTER
from kairos_testing.lifecycle.kubernetes_api import OBJECT_PREFIX, OBJECTS, ApiUnavailable
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.world import World

REPLICATION = 0.7
"""Seconds to wait after a write. Unlike etcd, the fake k3s acknowledges it before the other servers have it."""


async def write(world: World) -> None:
    """The user creates and deletes objects, and cordons or uncordons a Node."""
    model = world.model
    await create_object(world)
    name = world.random.choice(sorted(model.contents.objects))
    await _change(world, f"delete {name}", "DELETE", f"{OBJECTS}/{name}", None)
    model.contents = replace(model.contents, objects=model.contents.objects - {name})
    host = world.random.choice(world.live)
    cordons = dict(model.contents.cordons)
    if is_cordoning := cordons.pop(host.name, None) is None:
        cordons[host.name] = host.disk
    patch = {"metadata": {}, "spec": {"unschedulable": is_cordoning or None}}
    verb = "cordon" if is_cordoning else "uncordon"
    await _change(world, f"{verb} {host.name}", "PATCH", f"/api/v1/nodes/{await world.node_of(host)}", patch)
    model.contents = replace(model.contents, cordons=cordons)


async def create_object(world: World) -> None:
    """Create an object. The runner does so before every step, so that each has something to lose."""
    model = world.model
    name = f"{OBJECT_PREFIX}{world.number()}"
    body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}
    await _change(world, f"create {name}", "POST", OBJECTS, body)
    model.contents = replace(model.contents, objects=model.contents.objects | {name})


async def access(world: World) -> None:
    """A new colleague gets a kubeconfig, and one may lose it. The operator selects the cluster by its name."""
    model = world.model
    name = f"colleague-{world.number()}"
    listed = json.loads(await world.terminal.read("cluster", "list", "--json") or "[]")
    if [(row["name"], row["bridge"]) for row in listed] != [(CLUSTER, "running")]:
        raise Violation(f"`kairos cluster list` does not show the laptop's bridge: {listed}")
    if world.random.random() < 0.3:
        await world.refuse("get-kubeconfig", "--user", name, "--namespace", "no-such-namespace")
    role = world.random.choice(["view", "admin"])
    await perform(world, "get-kubeconfig", "--cluster", CLUSTER, "--user", name, "--role", role)
    colleagues = model.contents.colleagues | {name}
    if world.random.random() < 0.6:
        name = world.random.choice(sorted(colleagues))
        await world.terminal.run("access", "revoke", name)
        colleagues -= {name}
        model.revoked_colleagues.add(name)
    model.contents = replace(model.contents, colleagues=colleagues)


async def _change(world: World, what: str, method: str, path: str, body: Mapping[str, Any] | None) -> None:
    world.terminal.note(f"  kubectl: {what}")
    try:
        await world.api.ask(method, path, body)
    except ApiUnavailable as error:
        raise Violation(f"a healthy cluster could not {what}: {error}") from None
    await asyncio.sleep(REPLICATION)
