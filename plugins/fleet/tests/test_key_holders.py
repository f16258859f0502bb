"""The cluster's keys stay with the masters, and those who had them are remembered."""

import tarfile
import time

import pytest
from kairos_fleet.backup import archive
from kairos_fleet.client.backups import as_ssh_key
from kairos_fleet.keys import set_aside
from kairos_fleet.restore_requests import Request, Task

from kairos_core import Identity
from kairos_sdk.backup_keys import token_key
from kairos_sdk.errors import OperationError

OPERATOR = Identity(b"o" * 32)


def reasons(node) -> dict[str, str]:
    return {row["name"]: row["reason"] for row in node.fleet.key_holders.rows()}


async def test_a_new_machine_learns_who_has_had_the_keys(network) -> None:
    boss, one, two = await network.with_master("one", "two")
    await boss.take()
    request = Request(id="x", task=Task.STAGE, node=str(two.peer), generation=1).to_json()
    one.signed_values = lambda prefix: {"first": request} if "prepare" in prefix else {}
    one.wake()
    await network.until(lambda: reasons(one).keys() == {"boss", "two"})
    network.elect(one, generation=2)
    await network.until(lambda: one.published("fleet-backups").get(one.peer, {}).get("earlier"))
    laptop = await network.add("laptop", hold=False)
    assert reasons(laptop) == {
        "boss": "is a former master",
        "one": "is a master",
        "two": "was given a decrypted backup",
    }
    assert laptop.backups.announcements.valid(two.record(generation=0).to_json()) is None


async def test_a_former_masters_backups_stay_valid_but_it_signs_no_further_one(network) -> None:
    boss, one = await network.with_master("one")
    network.elect(boss, one)
    before = await one.take()
    network.elect(boss, former_masters=frozenset((one.peer,)))
    await network.until(lambda: boss.published("fleet-backups").get(boss.peer, {}).get("until"))
    planted = one.record(serial=int(time.time()) + 60)
    for node in (boss, await network.add("laptop", hold=False)):
        assert node.backups.announcements.valid(before.to_json())
        assert node.backups.announcements.valid(planted.to_json()) is None
    network.elect(boss, one, former_masters=frozenset())
    boss.backups.announcements.update()
    assert boss.backups.announcements.valid(planted.to_json())


async def test_the_backups_from_before_an_operator_key_stay_beside_the_first_one_for_that_key(network) -> None:
    boss, one = await network.with_master("one")
    shared = token_key(boss).peer_id
    taken = [await boss.take(recipient=shared), await boss.take(recipient=shared), await boss.take()]
    await network.until(lambda: set(boss.held()) == set(one.held()) == {each.id for each in taken})


async def test_set_aside_data_is_kept_whole_and_opens_only_with_the_operator_key(tmp_path, monkeypatch) -> None:
    old = tmp_path / "server.until-1"
    (old / "tls").mkdir(parents=True)
    (old / "tls/ca.key").write_text("secret")

    async def full_disk(*_):
        raise OperationError("the disk is full")

    with monkeypatch.context() as patch:
        patch.setattr(set_aside.packing, "pack", full_disk)
        with pytest.raises(OperationError):
            await set_aside.encrypt_directory(str(old), OPERATOR.peer_id, "boss")
    assert [each.name for each in old.iterdir()] == ["tls"]
    for _ in range(2):
        await set_aside.encrypt_directory(str(old), OPERATOR.peer_id, "boss")
    [file] = old.iterdir()
    with pytest.raises(OperationError, match="another key"):
        archive.read(file, [as_ssh_key(Identity(b"w" * 32))])
    archive.read(file, [as_ssh_key(OPERATOR)], tmp_path / "opened")
    with tarfile.open(tmp_path / "opened/data.tar") as tar:
        assert tar.extractfile("tls/ca.key").read() == b"secret"
