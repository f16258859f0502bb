"""The version with which a machine ends up if a restore overtakes its upgrade. Scripts are the binaries of k3s."""

from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from kairos_engine_k3s.engine import K3sEngine
from kairos_fleet import first_start
from kairos_fleet.definition.kubernetes_target import Target, architecture_of
from kairos_fleet.definition.record import Definition
from kairos_fleet.definition.restoring import Staged
from kairos_fleet.kubernetes import action
from kairos_fleet.rollout.order import Order

from kairos_core import Identity, Member
from kairos_sdk.blobs.store import Blob

OLDER = "v1.32.9+k3s1"
OLD = "v1.33.8+k3s1"
PATCH = "v1.33.9+k3s1"
MINOR = "v1.34.3+k3s1"
ME = Identity(b"n" * 32).peer_id


def order_for(version, origin=""):
    files = {architecture_of(action.platform.machine()): {"k3s": Blob("a" * 64, 1)}}
    target = Target("k3s", version, files).to_json()
    return Order(kind="kubernetes", id=version + origin, title="", time=1, batches=(), target=target, origin=origin)


def write_k3s(program, version):
    program.parent.mkdir(parents=True, exist_ok=True)
    program.write_text(f"#!/bin/sh\necho k3s version {version}\n")
    program.chmod(0o755)
    return program


class Machine:
    """A master with the version OLD. `meanwhile` is awaited while its next change waits for the engine."""

    def __init__(self, root):
        write_k3s(root / "usr/local/bin/k3s", OLD)
        engine = K3sEngine(root=root)
        self.root = root
        self.upgrader = engine.upgrader()
        self.cluster = SimpleNamespace(origin="", masters={ME})
        self.orders = {}
        self.meanwhile = None
        host = SimpleNamespace(engine=engine, cluster=self.cluster, me=Member(ME), engine_maintenance=self.maintenance)
        rollouts = SimpleNamespace(orders=self.orders.copy, fetch=self.fetch)
        settings = SimpleNamespace(accepts=["kubernetes"])
        self.fleet = SimpleNamespace(host=host, directory=root, rollouts=rollouts, settings=settings)
        self.fleet.inventory = AsyncMock(observe_etcd=AsyncMock(return_value={}))
        self.action = action.KubernetesUpgrade(self.fleet)
        rollouts.actions = SimpleNamespace(load=AsyncMock(return_value=self.action))

    @asynccontextmanager
    async def maintenance(self, _message):
        if self.meanwhile:
            await self.meanwhile()
        yield

    async def fetch(self, order, _blob=None):
        return write_k3s(self.root / "download/k3s", order.target["version"])

    async def stage(self, version):
        await self.upgrader.stage(version, {"k3s": await self.fetch(order_for(version))})

    async def prepare(self, version):
        self.orders["kubernetes"] = order_for(version)
        await self.stage(version)
        return order_for(version)

    async def restore(self, ordered, *, staged=""):
        """Restore a backup, for which the preparation has staged the version `staged`, or has needed none."""
        self.cluster.origin = "restore"
        if ordered:
            self.orders["kubernetes"] = order_for(ordered, "restore")
        await first_start._install_version(self.fleet, Definition(), Staged(version=staged), "restore")


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(action, "HANDOVER", 0)
    monkeypatch.setattr(action, "wait_until_ready", AsyncMock())
    monkeypatch.setattr(action, "has_pod_network", AsyncMock(return_value=True))
    return Machine(tmp_path)


@pytest.mark.parametrize("new", [PATCH, MINOR])
async def test_a_master_that_was_upgraded_after_it_has_checked_the_backup_goes_back(machine, new):
    await machine.action.apply(await machine.prepare(new))
    assert await machine.upgrader.installed() == new
    await machine.restore(OLD)
    assert await machine.upgrader.installed() == OLD


async def test_a_restore_fetches_its_version_again_if_the_upgrade_has_deleted_the_copy(machine):
    await machine.stage(OLDER)
    await machine.prepare(MINOR)
    assert not machine.upgrader.staged(OLDER, "k3s").exists()
    await machine.restore(OLDER, staged=OLDER)
    assert await machine.upgrader.installed() == OLDER


@pytest.mark.parametrize("new", [PATCH, MINOR])
@pytest.mark.parametrize("masters", [{ME}, set()])
async def test_a_change_that_has_waited_for_a_restore_does_not_happen(machine, new, masters):
    upgrade = await machine.prepare(new)
    machine.cluster.masters = masters
    machine.meanwhile = lambda: machine.restore(OLD)
    await machine.action.apply(upgrade)
    assert await machine.upgrader.installed() == OLD


@pytest.mark.parametrize(("masters", "version"), [({ME}, PATCH), (set(), OLD)])
async def test_only_a_worker_takes_back_a_failed_change_after_a_restore(machine, masters, version):
    upgrade = await machine.prepare(PATCH)
    await machine.action.apply(upgrade)
    machine.cluster.masters = masters
    machine.meanwhile = lambda: machine.restore(PATCH)
    await machine.action.revert(upgrade)
    assert await machine.upgrader.installed() == version


async def test_an_upgrade_goes_on_across_a_restore_that_orders_no_version(machine):
    upgrade = await machine.prepare(PATCH)
    machine.meanwhile = lambda: machine.restore(None)
    await machine.action.apply(upgrade)
    await machine.restore(None)
    assert await machine.upgrader.installed() == PATCH


async def test_the_order_of_a_restore_that_has_not_happened_changes_nothing(machine):
    upgrade = await machine.prepare(PATCH)
    machine.orders["kubernetes"] = replace(order_for(OLD), origin="another")
    await machine.action.apply(upgrade)
    await machine.restore(None)
    assert await machine.upgrader.installed() == PATCH
