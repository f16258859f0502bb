"""Which directory of a copy belongs to which network."""

import asyncio
import shutil

import pytest

from kairos_core import Identity
from kairos_sdk.offsite.destination import parse_destination
from kairos_sdk.offsite.index import Index, IndexKey, read_index, write_index
from kairos_sdk.offsite.ownership import claim_copy
from kairos_sdk.offsite.store import Store

KEY = IndexKey.derive(Identity(b"o" * 32))
NEW_KEY = IndexKey.derive(Identity(b"n" * 32))
OLD = "0" * 16
REBUILT = "1" * 16


@pytest.fixture
async def store(tmp_path):
    async with Store(parse_destination(str(tmp_path))) as store:
        yield store


async def add_backup(store, name, network):
    index = Index(
        cluster_uid=name, kind="datastore", time=1, files={}, content={"backups": [{"time": 1, "scope": network}]}
    )
    await write_index(store, index, KEY, None)


async def test_each_network_keeps_its_own_directory(store, tmp_path):
    assert await claim_copy(store, "a", OLD, KEY) == "a"
    name = await claim_copy(store, "a", REBUILT, KEY)
    await add_backup(store, name, REBUILT)
    index = (await read_index(store, name, "datastore", KEY)).index
    assert (index.cluster_uid, index.kubernetes_uid) == (f"a_{REBUILT}", "a")

    (tmp_path / "cluster-a/networks/.DS_Store").touch()
    assert await claim_copy(store, "a", OLD, KEY) == "a"
    shutil.rmtree(tmp_path / "cluster-a")
    assert await claim_copy(store, "a", REBUILT, KEY) == name


async def test_a_directory_without_a_mark_belongs_to_the_network_of_its_backups(store):
    await add_backup(store, "a", OLD)
    before = await store.files("cluster-a")
    assert await claim_copy(store, "a", REBUILT, KEY) != "a"
    assert await store.files("cluster-a") == before
    assert await claim_copy(store, "a", OLD, KEY) == "a"
    assert await claim_copy(store, "a", OLD, NEW_KEY) == "a"


async def test_a_directory_whose_owner_is_unknown_is_left_alone(store):
    await add_backup(store, "a", OLD)
    assert await claim_copy(store, "a", REBUILT, NEW_KEY) != "a"


@pytest.mark.parametrize("other", [OLD, REBUILT])
async def test_writers_that_start_at_once_share_a_directory_only_within_a_network(store, other):
    async def claim_later(uid, requests):
        for _ in range(requests):  # the store serves the two writers in turns
            await store.directories()
        return await claim_copy(store, uid, other, KEY)

    for lag in range(7):
        first, second = await asyncio.gather(claim_copy(store, str(lag), OLD, KEY), claim_later(str(lag), lag))
        assert (first == second) == (other == OLD)
