"""A master keeps the backups of former masters, and a removal waits for that or names them."""

from __future__ import annotations

import os
from dataclasses import replace
from types import SimpleNamespace

import pytest
from kairos_fleet.backup import earlier, masters
from kairos_fleet.backup.masters import KnownMasters
from kairos_fleet.backup.record import Listed
from kairos_fleet.cli import lost_backups
from kairos_fleet.routes import _document

from kairos_app.api.client import NoAnswerError
from kairos_core import ClusterInfo, ControlError, Identity, PeerId
from kairos_core.interfaces.loss import Loss
from kairos_sdk.retention import RetentionSettings


async def remove(network, node) -> None:
    await node.stop()
    del network.nodes[node.peer]
    for entries in network.topics.values():
        entries.pop(node.peer, None)


async def has_looked(network, node) -> None:
    await network.until(lambda: node.backups._duties and node.backups._duties._earlier._checked)


async def test_the_backup_from_before_an_upgrade_outlives_all_its_first_holders(network) -> None:
    boss, one = await network.with_master("one")
    old = await boss.take()
    upgraded = replace(old.snapshot, version="2.0")
    await boss.take(snapshot=upgraded)
    await network.until(lambda: len(one.held()) == 2)

    async def replace_all(*names):
        leaving = list(network.nodes.values())
        master, worker = [await network.add(name) for name in names]
        network.elect(master)
        newest = await master.take(snapshot=upgraded)
        await network.until(lambda: old.id in master.held())
        for node in leaving:
            await remove(network, node)
        await network.until(lambda: old.id in worker.held())
        return worker, newest

    await replace_all("second", "two")
    worker, newest = await replace_all("third", "three")
    listing = await worker.backups.listing()
    assert listing[0].record.id == newest.id
    assert (listing[-1].record.id, listing[-1].names) == (old.id, ("third", "three"))


async def test_a_master_takes_over_no_backup_that_has_expired(network) -> None:
    [boss] = await network.with_master()
    heir = await network.add("heir", hold=False)
    await boss.take()
    await boss.stop()
    network.elect(heir)
    own = [(await heir.take()).id for _ in range(RetentionSettings().hourly)]
    await has_looked(network, heir)
    assert not heir.backups.catalogue.has_place_for(boss.backups.catalogue.held()[0])
    assert set(heir.held()) == set(own)


async def test_no_stored_backup_expires_to_give_its_place_to_that_of_a_former_master(network) -> None:
    [boss] = await network.with_master()
    await boss.take()
    between = boss.record()
    for _ in range(RetentionSettings().hourly - 1):
        await boss.take()
    assert not boss.backups.catalogue.has_place_for(between)


async def test_a_master_without_room_stops_the_wait_of_a_removal_and_tries_again_later(network, monkeypatch) -> None:
    monkeypatch.setattr(earlier, "FIRST_RETRY", 0.05)
    [boss] = await network.with_master()
    heir = await network.add("heir", hold=False, quota_mb=1)
    large = await boss.take(2_000_000)
    network.elect(heir)
    own = await heir.take()
    await has_looked(network, heir)
    await network.until(lambda: "fetching" not in heir.published("fleet-backups")[heir.peer])
    assert heir.held() == [own.id]
    heir.store.quota *= 10
    await network.until(lambda: heir.held() == [own.id, large.id])


async def test_a_removal_waits_only_while_a_master_is_fetching_and_names_what_is_lost(network) -> None:
    [boss] = await network.with_master()
    old = await boss.take()
    new = await boss.take(snapshot=replace(old.snapshot, version="2.0"))
    answers = {"backups": {"backups": [_document(each) for each in await boss.backups.listing()]}}
    answers["ledger"] = {"heir": {"fetching": True}}
    heir = {"peer": "heir", "alive": True, "engine": "ready", "role": "master"}
    status = {"machines": [heir], "activities": []}
    client = SimpleNamespace(get=lambda route, *_: answers[route], status=lambda: status)
    loss = Loss(api=None, peer=str(boss.peer), will_save=True)
    ids = f"{new.id}, {old.id} (the last of 1.0)"
    assert next(lost_backups.describe_backups(client, loss)).endswith(f"only it holds: {ids}")
    with pytest.raises(ControlError, match=r"nothing was removed.*--force"):
        lost_backups.wait_for_master(client, loss)
    assert "LOST" in next(lost_backups.describe_backups(client, replace(loss, will_save=False)))

    heir["role"] = "worker"  # any member can publish that field
    assert next(lost_backups.describe_backups(client, loss)).endswith(f"no other online machine has them: {ids}")
    lost_backups.wait_for_master(client, loss)

    assert "earlier ones" not in " ".join(lost_backups.describe_backups(client, loss))
    other = PeerId(bytes(32))
    answers["backups"] = {"backups": [_document(Listed(new, (boss.peer, other), ("boss", "other")))]}
    assert not list(lost_backups.describe_backups(client, loss))
    status["activities"] = [{"kind": "removal", "machines": [str(other)]}]
    assert "LOST" in next(lost_backups.describe_backups(client, loss))

    answers["backups"] = {"backups": [_document(Listed(new, ()))]}  # the machine is offline
    assert "It may have earlier ones too" in " ".join(lost_backups.describe_backups(client, loss))


def test_a_removal_stops_if_the_backups_cannot_be_checked() -> None:
    def get(*_):
        raise NoAnswerError("it is busy.")

    with pytest.raises(ControlError, match=r"could not be checked: it is busy\. .*--force"):
        lost_backups.wait_for_master(SimpleNamespace(get=get), Loss(api=None, peer=str(PeerId(bytes(32)))))


def test_a_full_list_of_masters_forgets_the_one_whose_term_has_ended_first(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(masters, "MAX_MASTERS", 4)
    known = KnownMasters(tmp_path / "masters.json")
    peers = sorted(Identity(os.urandom(32)).peer_id for _ in range(10))
    for serial, peer in enumerate(peers):
        cluster = ClusterInfo(id="first", generation=1, masters=frozenset([peer]), has_data=True)
        known.observe(cluster)
        known.end_terms(cluster, serial, [])
    assert set(known.generations) == set(peers[-4:])
