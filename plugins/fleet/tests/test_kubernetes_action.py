"""How one machine gets the ordered Kubernetes version, with the real k3s upgrader and scripts as its binaries."""

import platform
import time
from contextlib import nullcontext
from dataclasses import replace
from itertools import count
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from kairos_engine_k3s.engine import K3sEngine
from kairos_fleet.definition.kubernetes_target import Target, architecture_of
from kairos_fleet.inventory.publisher import TOPIC, Inventory
from kairos_fleet.kubernetes.action import KubernetesUpgrade
from kairos_fleet.rollout.order import Order, key_of
from kairos_fleet.rollout.rules import Need
from kairos_fleet.rollout.state import Step

from kairos_core import Identity, Member
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError
from tests.virtual_clock import virtual_clock

OLD = "v1.33.4+k3s1"
ME = Identity(b"n" * 32).peer_id
UNDO = Order(kind="kubernetes", id="1", title="Undo", time=1, batches=(), target=Target("k3s", OLD).to_json())
NO_FILES = r"no upgrade has sent the files of that version .* Send them: kairos upgrade kubernetes v1\.33\.4\+k3s1"


def write_k3s(program, version):
    program.parent.mkdir(parents=True)
    program.write_text(f"#!/bin/sh\necho k3s version {version}\n")
    program.chmod(0o755)
    return program


async def fetch_nothing(order, blob):
    raise OperationError("no member has it")


def new_machine(root, installed=None, order=UNDO):
    if installed:
        write_k3s(root / "usr/local/bin/k3s", installed)
    engine, orders = K3sEngine(root=root), {"kubernetes": order} if order else {}
    fleet = SimpleNamespace(
        host=SimpleNamespace(engine=engine, cluster=None, me=Member(ME)),
        directory=root,
        inventory=SimpleNamespace(machines=dict),
        rollouts=SimpleNamespace(
            orders=lambda: orders,
            view=lambda: SimpleNamespace(orders=orders),
            fetch=fetch_nothing,
            download=fetch_nothing,
        ),
        definitions=SimpleNamespace(observer=SimpleNamespace(refused_version="")),
    )
    return engine, KubernetesUpgrade(fleet)


async def test_a_new_machine_installs_the_clusters_version_itself_if_no_upgrade_has_sent_files(tmp_path):
    engine, action = new_machine(tmp_path)
    await action.install_before_start(Target("k3s", OLD))
    assert (engine.upgrader().ordered, engine.upgrader().cluster_version) == ("", OLD)


@pytest.mark.parametrize("order", [UNDO, None])
async def test_a_new_machine_with_a_newer_minor_version_than_the_masters_does_not_start(tmp_path, order):
    _, action = new_machine(tmp_path, "v1.34.3+k3s1", order)
    with pytest.raises(OperationError, match=r"has Kubernetes v1\.34\.3.* kairos upgrade kubernetes v1\.33\.4"):
        await action.install_before_start(Target("k3s", OLD))


@pytest.mark.parametrize("is_asked", [False, True])
async def test_a_machine_goes_to_an_older_version_only_if_the_order_names_it(tmp_path, is_asked):
    order = replace(UNDO, is_lasting=True, batches=(key_of(ME),) * is_asked)
    engine, action = new_machine(tmp_path, "v1.33.9+k3s1", order)
    await engine.upgrader().stage(OLD, {"k3s": write_k3s(tmp_path / "download/k3s", OLD)})
    await action.install_before_start(Target("k3s", OLD))
    engine.service = engine.installed
    assert await action.prepare(order) is Need.NOTHING
    assert await engine.upgrader().installed() == (OLD if is_asked else "v1.33.9+k3s1")


async def test_a_running_machine_reports_that_a_rollback_lacks_the_release_files(tmp_path):
    engine, action = new_machine(tmp_path, "v1.33.1+k3s1")
    engine.service = engine.installed  # any result except None means that Kubernetes has started here
    with pytest.raises(OperationError, match=NO_FILES):
        await action.prepare(UNDO)


async def test_a_worker_can_skip_a_minor_version_after_missing_two_upgrades(tmp_path):
    engine, action = new_machine(tmp_path, "v1.31.9+k3s1")
    engine.service = engine.installed
    await engine.upgrader().stage(OLD, {"k3s": write_k3s(tmp_path / "download/k3s", OLD)})
    assert await action.prepare(UNDO) is Need.DRAIN


async def test_a_machine_publishes_its_new_version_however_short_the_restart_was(tmp_path, monkeypatch):
    monkeypatch.setattr("kairos_fleet.kubernetes.action.wait_until_ready", AsyncMock())
    monkeypatch.setattr("kairos_fleet.kubernetes.action.has_pod_network", AsyncMock())
    write_k3s(tmp_path / "usr/local/bin/k3s", "v1.33.1+k3s1")
    engine, published = K3sEngine(root=tmp_path), {}
    await engine.upgrader().stage(OLD, {"k3s": write_k3s(tmp_path / "download/k3s", OLD)})
    host = SimpleNamespace(engine=engine, cluster=None, me=Member(ME), state_directory=tmp_path, seeds=())
    host.engine_maintenance, host.publish = nullcontext, published.__setitem__
    fleet = SimpleNamespace(host=host, directory=tmp_path, rollouts=SimpleNamespace(orders=dict))
    fleet.inventory = Inventory(host, holds_backups=False)
    await KubernetesUpgrade(fleet).apply(UNDO)
    assert published[TOPIC]["kubernetes"] == OLD


def order_with_lost_files(source=""):
    files = {architecture_of(platform.machine()): {"k3s": Blob("0" * 64, 1)}}
    return replace(UNDO, target=Target("k3s", OLD, files).to_json(), batches=(key_of(ME),), source=source)


async def upgraded_machine(root, installed, order):
    engine, action = new_machine(root, installed, order)
    engine.service = engine.installed
    newer = "v1.33.9+k3s1"
    await engine.upgrader().stage(newer, {"k3s": write_k3s(root / "download/k3s", newer)})
    await engine.upgrader().switch(newer)
    return engine, action


async def test_a_machine_returns_to_its_own_copy_if_no_member_has_the_files(tmp_path):
    order = order_with_lost_files()
    engine, action = await upgraded_machine(tmp_path, OLD, order)
    assert await action.prepare(order) is Need.TURN
    await engine.upgrader().switch(OLD)
    assert await engine.upgrader().installed() == OLD


async def test_a_machine_without_its_own_copy_reports_the_lost_files(tmp_path):
    order = order_with_lost_files()
    _, action = await upgraded_machine(tmp_path, "v1.33.1+k3s1", order)
    with pytest.raises(OperationError, match=r"no member has it \(this machine has no copy of k3s v1\.33\.4"):
        await action.prepare(order)


async def test_an_own_copy_does_not_replace_the_files_that_the_operator_has_sent(tmp_path):
    order = order_with_lost_files(source=str(ME))
    _, action = await upgraded_machine(tmp_path, OLD, order)
    with pytest.raises(OperationError, match=r"no member has it$"):
        await action.prepare(order)


@pytest.mark.parametrize(("failures", "version"), [(2, OLD), (1000, "v1.33.1+k3s1")])
async def test_a_new_machine_waits_a_while_for_the_holders_of_the_files(tmp_path, monkeypatch, failures, version):
    monkeypatch.setattr("kairos_fleet.kubernetes.action.FIRST_START_POLL", 0.01)
    monkeypatch.setattr("kairos_fleet.kubernetes.action.FETCH_PATIENCE", 1.0)
    order = order_with_lost_files()
    engine, action = new_machine(tmp_path, "v1.33.1+k3s1", order)
    program = write_k3s(tmp_path / "download/k3s", OLD)
    attempts = count()

    async def fetch(order, blob):
        return await fetch_nothing(order, blob) if next(attempts) < failures else program

    action._fleet.rollouts.fetch = fetch
    await action.install_before_start(Target.from_json(order.target))
    assert await engine.upgrader().installed() == version


async def test_a_new_machine_asks_for_the_files_every_three_seconds(tmp_path):
    order = order_with_lost_files()
    _, action = new_machine(tmp_path, "v1.33.1+k3s1", order)
    asked_at = []

    async def fetch(order, blob):
        asked_at.append(time.monotonic() - began)
        return await fetch_nothing(order, blob)

    action._fleet.rollouts.fetch = fetch
    with virtual_clock():
        began = time.monotonic()
        await action.install_before_start(Target.from_json(order.target))
    assert asked_at == pytest.approx([0, 3, 6, 9, 12, 15, 18, 21], abs=0.1)


@pytest.mark.parametrize(("step", "version"), [(Step.DONE, "v1.33.9+k3s1"), (Step.PREPARED, OLD), (None, OLD)])
async def test_a_start_in_another_role_goes_back_only_for_an_order_that_is_not_done(tmp_path, step, version):
    order = replace(UNDO, batches=(key_of(ME),))
    engine, action = await upgraded_machine(tmp_path, OLD, order)
    action._fleet.rollouts.view = lambda: SimpleNamespace(orders={"kubernetes": order}, step=lambda *_: step)
    await action.install_before_start(Target("k3s", OLD))
    assert await engine.upgrader().installed() == version


async def test_a_machine_whose_version_was_refused_does_not_wait_for_its_first_start(tmp_path):
    order = replace(order_with_lost_files(), batches=())
    _, action = new_machine(tmp_path, "v1.34.3+k3s1", order)
    with pytest.raises(OperationError, match="To install that: kairos apply"):
        await action.install_before_start(Target.from_json(order.target))
    assert await action.prepare(order) is Need.NOTHING


async def test_a_new_machine_keeps_the_k3s_of_its_os_image(tmp_path):
    (tmp_path / "system/oem").mkdir(parents=True)
    write_k3s(tmp_path / "usr/bin/k3s", OLD)
    engine, action = new_machine(tmp_path)
    await action.install_before_start(Target("k3s", OLD))
    assert engine.upgrader().is_from_os_image()
    with pytest.raises(OperationError, match=r"upgrade the OS to an image with v1\.32\.1"):
        await action.install_before_start(Target("k3s", "v1.32.1+k3s1"))


async def test_an_undo_with_files_for_another_cpu_uses_the_machines_own_copy(tmp_path):
    target = Target("k3s", OLD, {"s390x": {"k3s": Blob("0" * 64, 1)}})
    order = replace(UNDO, target=target.to_json(), batches=(key_of(ME),))
    _, action = await upgraded_machine(tmp_path, OLD, order)
    assert await action.prepare(order) is Need.TURN


async def test_the_files_that_masters_keep_replace_no_installed_program(tmp_path):
    engine, action = new_machine(tmp_path, "v1.33.1+k3s1", None)
    kept = Target.from_json(order_with_lost_files().target)
    await action.install_before_start(Target("k3s", OLD), kept)
    assert await engine.upgrader().installed() == "v1.33.1+k3s1"
