"""A file that cannot be read is no reason to delete or replace anything. A directory stands in for such a file."""

import os

import pytest
from kairos_fleet.backup.catalogue import Catalogue
from kairos_fleet.backup.masters import KnownMasters
from kairos_fleet.staging import Staging
from kairos_fleet.storage import BlobStore

from kairos_core import ClusterInfo, PeerId
from kairos_sdk.errors import OperationError
from kairos_sdk.retention import RetentionSettings


def test_a_backup_with_unreadable_metadata_stays(tmp_path):
    store = BlobStore(tmp_path / "blobs", 1000)
    store.directory.mkdir()
    backup = store.directory / ("a" * 64)
    for file in (backup, store.directory / ("b" * 64)):
        file.write_bytes(b"old")
        os.utime(file, (0, 0))
    (tmp_path / f"records/{backup.name}.json").mkdir(parents=True)
    Catalogue(tmp_path / "records", store, RetentionSettings())
    store.sweep()
    assert list(store.directory.iterdir()) == [backup]


def test_all_files_stay_if_the_directory_of_the_metadata_is_unreadable(tmp_path):
    store = BlobStore(tmp_path, 1000)
    backup = tmp_path / ("a" * 64)
    backup.write_bytes(b"old")
    os.utime(backup, (0, 0))
    (tmp_path / "records").symlink_to("records")
    Catalogue(tmp_path / "records", store, RetentionSettings())
    store.sweep()
    assert backup.exists()


async def test_a_list_of_key_holders_that_was_unreadable_at_the_start_is_not_overwritten(tmp_path):
    file = tmp_path / "masters.json"
    former = PeerId(b"\1" * 32)
    current = PeerId(b"\2" * 32)
    before = KnownMasters(tmp_path / "earlier.json")
    before.observe(ClusterInfo(id="c", generation=0, masters=frozenset({former})))
    await before.save()
    file.mkdir()
    masters = KnownMasters(file)
    file.rmdir()
    (tmp_path / "earlier.json").rename(file)
    masters.observe(ClusterInfo(id="c", generation=1, masters=frozenset({current})))
    await masters.save()
    assert KnownMasters(file).generations == {former: 0, current: 1}


async def test_a_snapshot_with_an_unreadable_description_stays(tmp_path):
    staging = Staging(tmp_path)
    data = staging.directory("ordered")
    data.mkdir()
    data.with_name("snapshot.json").mkdir()
    with pytest.raises(OperationError, match="cannot read"):
        await staging.load()
    assert data.exists()
