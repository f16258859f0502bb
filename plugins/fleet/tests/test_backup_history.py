"""A cluster whose objects go back in time is noticed, and the newer backups stay until the user decides."""

from __future__ import annotations

import math
import shutil
from dataclasses import replace

import pytest
from kairos_fleet.backup import history, master
from kairos_fleet.backup.history import NAME, NAMESPACE, History
from kairos_fleet.backup.policy import retained
from kairos_fleet.backup.record import Break
from kairos_fleet.offsite.copy import Entry, kept_entries, possible_breaks

from kairos_core.settings import SecretStr
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.retention import DAY, HOUR, RetentionSettings
from plugins.fleet.tests.test_policy import record
from tests.kubernetes.without_tls import api_server


class Objects:
    """The cluster's API server, whose list of backups can go back."""

    def __init__(self, kubeconfig: str) -> None:
        self.kubeconfig = SecretStr(kubeconfig)
        self._api = KubernetesClient(kubeconfig, "test")

    async def save(self):
        return await self._api.get("ConfigMap", NAMESPACE, NAME)

    async def put_back(self, saved) -> None:
        await self._api.patch("ConfigMap", NAMESPACE, NAME, {"data": saved["data"]})

    async def lose(self) -> None:
        await self._api.remove({"kind": "ConfigMap", **await self.save()})


@pytest.fixture
def objects(tmp_path_factory):
    with api_server(tmp_path_factory.mktemp("api")) as kubeconfig:
        yield Objects(kubeconfig)


@pytest.fixture
async def nodes(objects, network, monkeypatch):
    async def pack(directory, snapshot, time, recipient, path, **_):
        blob = nodes[0].record().blob
        shutil.move(nodes[0].store.path(blob), path)
        return blob, "key"

    monkeypatch.setattr(master.packing, "pack", pack)
    nodes = await network.with_master("one")
    nodes[0].kubeconfig = objects.kubeconfig
    return nodes


async def back_up(network, nodes, **options):
    taken, _ = await nodes[0].backups._master_duties().create(**options)
    await network.until(lambda: taken.id in nodes[1].held() and nodes[1].backups.health().newest.id == taken.id)
    return taken


def commands(node):
    findings = node.backups.health().findings()
    return [command for each in findings if each.code == "cluster-data-break" for command in each.commands]


async def test_a_master_whose_disk_has_gone_back_names_the_newer_backup_and_fetches_it(
    network, nodes, objects, tmp_path_factory, monkeypatch
) -> None:
    boss, worker = nodes
    await back_up(network, nodes)
    await boss.stop()
    saved = await objects.save()
    image = shutil.copytree(boss.state_directory, tmp_path_factory.mktemp("image") / "disk")
    await boss.start()
    newer = await back_up(network, nodes)
    assert not commands(worker)

    await boss.stop()
    await objects.put_back(saved)
    shutil.rmtree(boss.state_directory)
    shutil.copytree(image, boss.state_directory)
    monkeypatch.setattr(master, "FIRST_DELAY", 0)
    await boss.start()
    await network.until(lambda: commands(worker) and newer.id in boss.held())
    assert commands(worker) == [f"kairos restore {newer.id}", "kairos backup create --accept"]


async def test_only_an_accepting_backup_after_the_report_ends_a_break(network, nodes, objects) -> None:
    newer = Break.after(await back_up(network, nodes))
    await objects.lose()
    assert (await back_up(network, nodes, accepts=True)).data_break == newer
    assert (await back_up(network, nodes, is_manual=True)).data_break == newer
    accepting = await back_up(network, nodes, accepts=True)
    assert (accepting.data_break, accepting.ended_break) == (None, newer)
    assert (await back_up(network, nodes)).data_break is None
    assert not commands(nodes[1])


async def test_a_restore_is_no_break(network, nodes, objects) -> None:
    await back_up(network, nodes)
    saved = await objects.save()
    await back_up(network, nodes)
    network.elect(nodes[0], generation=2)
    await objects.put_back(saved)
    assert (await back_up(network, nodes)).data_break is None


async def test_a_master_that_has_lost_only_its_own_backups_reports_no_break(network, nodes) -> None:
    boss = nodes[0]
    newer = await back_up(network, nodes)
    await boss.stop()
    shutil.rmtree(boss.fleet.directory)
    await boss.start()
    await network.until(lambda: newer.id in boss.held())
    assert (await back_up(network, nodes)).data_break is None


async def test_a_backup_that_only_the_outside_copy_has_shows_a_break(network, nodes) -> None:
    last = await back_up(network, nodes)
    newer = replace(entry(0), id="0123abcd", serial=last.serial + 1, listed_in=last.listed_in)
    nodes[0].backups.holdings.outside = possible_breaks([newer])
    await back_up(network, nodes)
    assert commands(nodes[1])[0] == "kairos restore DESTINATION --backup 0123abcd"


async def test_a_backup_is_taken_although_the_list_cannot_be_written(network, nodes) -> None:
    nodes[0].kubeconfig = SecretStr("invalid")
    assert (await back_up(network, nodes)).listed_in == ""


async def test_a_holder_whose_disk_has_gone_back_gets_its_copies_again(network, tmp_path_factory) -> None:
    boss, worker = await network.with_master("one")
    taken = [(await boss.take()).id]
    await network.until(lambda: worker.held() == taken)
    await worker.stop()
    image = shutil.copytree(worker.state_directory, tmp_path_factory.mktemp("image") / "disk")
    await worker.start()
    taken += [(await boss.take()).id for _ in range(3)]
    await network.until(lambda: all(each.holders for each in boss.backups.catalogue.held()))
    await worker.stop()
    shutil.rmtree(worker.state_directory)
    shutil.copytree(image, worker.state_directory)
    await worker.start()
    taken.append((await boss.take()).id)
    await network.until(lambda: worker.held() == taken[::-1])


def test_a_holder_that_returns_late_shows_the_break_once() -> None:
    lost = record(5)
    present = History(serials=(1, 2, 9)).compared_with([(2, Break.after(record(2))), (5, Break.after(lost))])
    assert present.data_break == Break.after(lost)
    accepted = replace(present, data_break=None)
    assert accepted.compared_with([(4, Break.after(record(4))), (5, Break.after(lost))]) == accepted


def test_a_backup_that_is_older_than_the_list_is_no_break(monkeypatch) -> None:
    monkeypatch.setattr(history, "MAX_SERIALS", 2)
    present = History().with_backup(1).with_backup(2).with_backup(3)
    assert History.from_data(present.to_data()) == present == History(serials=(2, 3), complete_after=1)
    assert present.compared_with([(1, Break.after(record(1)))]) == present


def test_the_backups_before_a_break_stay_until_the_decision_and_the_last_one_for_30_days_more() -> None:
    def keep(records):
        return retained(records, lambda _: True, RetentionSettings(), math.inf)

    before = [replace(record(hour), blob=replace(record(hour).blob, digest=f"{hour:08x}" * 8)) for hour in range(5)]
    data_break = Break.after(before[-1])
    kept = keep([*before, *(record(hour, data_break=data_break) for hour in range(5, 2400))])
    assert set(before) <= set(kept)
    kept.append(record(2400, ended_break=data_break))
    for days, expected in ((30, {before[-1]}), (31, set())):
        later = map(record, range(2401, 2401 + days * DAY // HOUR))
        assert set(before) & set(keep([*kept, *later])) == expected


def entry(hour: int, before_break: int = 0) -> Entry:
    names = {"id": str(hour), "file": str(hour), "scope": "home", "version": "v1", "term": "1"}
    return Entry(time=hour * HOUR, serial=hour, before_break=before_break, **names)


def test_the_outside_copy_keeps_the_backups_before_a_break() -> None:
    entries = [*(entry(hour, before_break=3) for hour in range(2400, 3, -10)), entry(3), entry(2)]
    assert kept_entries(entries, 3, RetentionSettings())[-2:] == [entry(3), entry(2)]
