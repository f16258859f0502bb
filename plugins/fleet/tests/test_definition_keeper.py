"""The cluster's definition on fake nodes: who may publish it, and who gets the masters' secrets."""

from dataclasses import replace

import pytest
from kairos_fleet.definition.keeper import TOPIC
from kairos_fleet.definition.master_settings import Kept
from kairos_fleet.definition.record import Definition
from kairos_fleet.first_start import before_kubernetes
from kairos_fleet.messages import ask

from kairos_core import Attachment, NodePlan, Role, SecretStr
from kairos_core.interfaces.cluster_settings import SettingScope
from kairos_testing.engines import FakeEngine

DATABASE = {"database": Kept(scope=SettingScope.CREATION, shown="db", value=SecretStr("correct-horse"))}


@pytest.fixture
async def nodes(network):
    boss, worker = await network.add("boss"), await network.add("worker")
    boss.fleet.definitions.observer.master_settings.save(DATABASE)
    network.elect(boss)
    await network.until(lambda: worker.fleet.definitions.current().shared)
    return boss, worker


async def test_a_worker_cannot_publish_a_definition(nodes):
    boss, worker = nodes
    real = boss.fleet.definitions.current()
    worker.publish(TOPIC, {"definition": replace(real, number=99, uid="forged").to_json()})
    assert boss.fleet.definitions.current() == worker.fleet.definitions.current() == real


async def test_a_worker_keeps_the_definition_without_any_master_but_not_for_another_cluster(network, nodes):
    boss, worker = nodes
    real = boss.fleet.definitions.current()
    await network.until((worker.fleet.directory / "definition.json").exists)
    await boss.stop()
    await worker.stop()
    network.topics[TOPIC].clear()
    await worker.start()
    assert worker.fleet.definitions.current() == real
    network.elect(boss, id="second")
    assert worker.fleet.definitions.current().shared is None


async def test_only_a_master_gets_the_secrets_of_the_shared_settings(network, nodes):
    boss, worker = nodes
    assert "correct-horse" not in repr(network.topics)
    assert await ask(worker, boss.peer, {"request": "master-settings"}) == {}
    network.elect(boss, worker)
    assert await worker.fleet.definitions.ask_masters() == DATABASE


@pytest.mark.parametrize("is_same_cluster", [True, False])
async def test_a_master_without_a_readable_definition_keeps_the_settings_of_its_own_cluster(
    nodes, monkeypatch, is_same_cluster
):
    boss = nodes[0]
    cluster = boss.cluster.id if is_same_cluster else "former"
    (boss.fleet.directory / "started-as").write_text(f"{cluster} master {boss.cluster.origin}")
    monkeypatch.setattr(boss, "engine", FakeEngine())  # it has no service, so the master adopts the definition again
    monkeypatch.setattr(boss.fleet.definitions, "current", Definition)
    await before_kubernetes(boss.fleet, NodePlan(Role.MASTER, "boss", Attachment()))
    kept = boss.fleet.definitions.observer.master_settings.effective()
    assert kept == (DATABASE if is_same_cluster else {})
