"""The index of a copy outside the cluster, in a real directory."""

import json
from dataclasses import replace

import pytest

from kairos_core import Identity
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite.destination import parse_destination
from kairos_sdk.offsite.index import (
    Index,
    IndexKey,
    IndexSearch,
    cluster_directory,
    decode_index,
    delete_old_indexes,
    encode_index,
    list_clusters,
    read_index,
    write_index,
)
from kairos_sdk.offsite.store import Store, StoredFile
from kairos_sdk.offsite_settings import OffsiteSettings

OPERATOR = Identity(b"o" * 32)
OUTSIDER = Identity(b"s" * 32)
KEY = IndexKey.derive(OPERATOR, b"1" * 16)
INDEX = Index(
    cluster_uid="a", kind="volumes", time=1000, files={"cluster-a/x": StoredFile(1, "0" * 64)}, content={"claims": 1}
)
NAME = "cluster-a/indexes/volumes/000000001000.json"


@pytest.fixture
async def store(tmp_path):
    async with Store(parse_destination(str(tmp_path))) as store:
        yield store


async def test_the_operator_key_alone_finds_the_newest_index_even_after_a_wrong_clock(store, tmp_path):
    assert await read_index(store, "a", "volumes", KEY) == IndexSearch(None)
    first = await write_index(store, INDEX, KEY, None)
    second = await write_index(store, replace(INDEX, time=5), KEY, first)
    assert await list_clusters(store) == ["a"]
    assert await read_index(store, "a", "volumes", [OUTSIDER, OPERATOR]) == IndexSearch(second)
    assert (second.files, second.content) == (INDEX.files, INDEX.content)
    assert json.loads((tmp_path / NAME).read_text())["index"]["time"] == 1000


async def test_forged_cut_and_replayed_indexes_leave_the_last_valid_one(store):
    old = await write_index(store, INDEX, KEY, None)
    good = await write_index(store, INDEX, KEY, old)
    planted = {
        2000: encode_index(INDEX, 2000, IndexKey.derive(OUTSIDER, KEY.salt)),
        2001: encode_index(INDEX, 2001, KEY)[:-20],
        2002: encode_index(INDEX, old.number, KEY),
        2003: encode_index(replace(INDEX, cluster_uid="b", files={}), 2003, KEY),
        2004: encode_index(replace(INDEX, kind="datastore"), 2004, KEY),
    }
    for number, data in planted.items():
        await store.write(f"cluster-a/indexes/volumes/{number:012d}.json", data)
    for keys in (KEY, [OPERATOR]):
        search = await read_index(store, "a", "volumes", keys)
        assert search.index == good
        assert len(search.refused) == len(planted)
    assert (await write_index(store, replace(INDEX, time=2000), KEY, good)).number == 2005


def test_every_changed_byte_makes_an_index_invalid():
    data = encode_index(INDEX, 1000, KEY)
    assert decode_index(data, NAME, KEY)
    for position in range(len(data)):
        changed = bytearray(data)
        changed[position] ^= 1
        assert decode_index(bytes(changed), NAME, KEY) is None


@pytest.mark.parametrize("name", ["cluster-b/x", "cluster-a/../x", "/etc/passwd"])
async def test_an_index_names_only_files_of_its_cluster(store, name):
    with pytest.raises(OperationError, match="outside cluster-a"):
        await write_index(store, replace(INDEX, files={name: StoredFile(1, "")}), KEY, None)
    assert not await store.files()


async def test_only_old_indexes_with_the_same_key_and_cluster_are_deleted(store):
    await write_index(store, replace(INDEX, time=7), IndexKey.derive(OUTSIDER), None)
    await write_index(store, replace(INDEX, cluster_uid="b", files={}, time=8), KEY, None)
    newest = None
    for _ in range(5):
        newest = await write_index(store, INDEX, KEY, newest)
    await delete_old_indexes(store, newest)
    assert [int(name[-17:-5]) for name in await store.files()] == [7, 1002, 1003, 1004, 8]


def test_each_setup_of_a_cluster_gives_the_same_key_until_the_operator_key_changes():
    key = IndexKey.of_cluster(OPERATOR, "a")
    assert key == IndexKey.of_cluster(OPERATOR, "a") == IndexKey.derive(OPERATOR, key.salt)
    assert key.salt not in (IndexKey.of_cluster(OPERATOR, "b").salt, IndexKey.of_cluster(OUTSIDER, "a").salt)


def test_the_key_passes_through_the_settings_and_is_never_shown():
    assert IndexKey.from_settings(OffsiteSettings.checked(KEY.to_settings())) == KEY
    assert "secret" not in repr(KEY)
    with pytest.raises(OperationError, match="kairos backup mirror"):
        IndexKey.from_settings(OffsiteSettings())


@pytest.mark.parametrize("uid", ["", "..", "a/b"])
def test_a_cluster_without_a_valid_uid_has_no_directory(uid):
    with pytest.raises(OperationError, match="not a valid UID"):
        cluster_directory(uid)
