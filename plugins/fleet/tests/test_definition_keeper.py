"""The cluster's definition on fake nodes: who may publish it, and who gets the masters' secrets."""

from dataclasses import replace

import pytest
from kairos_fleet.definition.keeper import TOPIC
from kairos_fleet.definition.master_settings import Kept
from kairos_fleet.messages import ask

from kairos_core import SecretStr
from kairos_core.interfaces.cluster_settings import SettingScope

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
