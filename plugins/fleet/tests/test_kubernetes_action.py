"""How one machine gets the ordered Kubernetes version, with the real k3s upgrader and scripts as its binaries."""

from types import SimpleNamespace

import pytest
from kairos_engine_k3s.engine import K3sEngine
from kairos_fleet.errors import FleetError
from kairos_fleet.kubernetes.action import KubernetesUpgrade
from kairos_fleet.kubernetes.target import Target
from kairos_fleet.rollout.order import Order
from kairos_fleet.rollout.rules import Need

from kairos_core import EngineError, Identity, Member

OLD = "v1.33.4+k3s1"
UNDO = Order(kind="kubernetes", id="1", title="Undo", time=1, batches=(), target=Target("k3s", OLD).to_json())
NO_FILES = r"no upgrade has sent the files of that version .* Send them: kairos upgrade kubernetes v1\.33\.4\+k3s1"


def write_k3s(program, version):
    program.parent.mkdir(parents=True)
    program.write_text(f"#!/bin/sh\necho k3s version {version}\n")
    program.chmod(0o755)
    return program


def new_machine(root, installed=None):
    if installed:
        write_k3s(root / "usr/local/bin/k3s", installed)
    engine = K3sEngine(root=root)
    host = SimpleNamespace(engine=engine, cluster=None, me=Member(Identity(b"n" * 32).peer_id))
    return engine, KubernetesUpgrade(
        SimpleNamespace(host=host, directory=root, inventory=SimpleNamespace(machines=dict))
    )


async def test_a_new_machine_installs_kubernetes_itself_if_a_rollback_lacks_release_files(tmp_path):
    engine, action = new_machine(tmp_path)
    await action.before_first_start(UNDO)
    assert engine.upgrader().ordered == ""


async def test_a_new_machine_that_needs_a_downgrade_reports_the_missing_release_files(tmp_path):
    _, action = new_machine(tmp_path, "v1.34.3+k3s1")
    with pytest.raises(EngineError, match=NO_FILES):
        await action.before_first_start(UNDO)


async def test_a_running_machine_reports_that_a_rollback_lacks_the_release_files(tmp_path):
    engine, action = new_machine(tmp_path, "v1.33.1+k3s1")
    engine.service = engine.installed  # any result except None means that Kubernetes has started here
    with pytest.raises(FleetError, match=NO_FILES):
        await action.prepare(UNDO)


async def test_a_worker_can_skip_a_minor_version_after_missing_two_upgrades(tmp_path):
    engine, action = new_machine(tmp_path, "v1.31.9+k3s1")
    engine.service = engine.installed
    await engine.upgrader().stage(OLD, {"k3s": write_k3s(tmp_path / "download/k3s", OLD)})
    assert await action.prepare(UNDO) is Need.TURN
