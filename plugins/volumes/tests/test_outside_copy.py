"""The commands recognize a copy outside the cluster, and check the room for a restore from it."""

import asyncio
import shutil
from types import SimpleNamespace

import pytest
from kairos_volumes.cli.outside_copy import OutsideCopy, is_outside_copy

from kairos_core import ControlError
from kairos_sdk.blobs.store import Blob, BlobStore
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite.destination import parse_destination
from plugins.volumes.tests.copied_site import read_back, world
from plugins.volumes.tests.test_export import export

__all__ = ["world"]


async def test_a_wiped_copy_does_not_pass_for_an_export(world):
    await world.back_up(b"data")
    await world.copy()
    for directory in list(world.nas.glob("cluster-*/*")):
        shutil.rmtree(directory)
    assert is_outside_copy(world.nas)
    with pytest.raises(ControlError, match="It has no volumes at all"):
        await asyncio.to_thread(read_back, world.nas)


def test_the_export_of_a_namespace_whose_name_begins_with_cluster_is_an_export(tmp_path):
    export(tmp_path / "cluster-tools/volumes/repository", b"config", b"pack")
    assert not is_outside_copy(tmp_path)


async def test_a_restore_needs_room_for_all_claims_together(world, tmp_path):
    world.assign("wal")
    await world.back_up(b"d" * 6000)
    await world.back_up(b"w" * 6000, name="wal")
    await world.copy()
    bridge = BlobStore(tmp_path / "bridge", 10_000)

    def put(body, route, digest, size):
        try:
            bridge.require_room(Blob(digest, int(size)))
        except OperationError as error:
            raise ControlError(str(error)) from None
        return {"offset": 0}

    def check(*claims):
        copy = OutsideCopy(parse_destination(str(world.nas)))
        copy.require_room(SimpleNamespace(api=SimpleNamespace(put=put)), [copy.records(each)[0] for each in claims])

    await asyncio.to_thread(check, "default/db")
    with pytest.raises(ControlError, match="default/db, default/wal must pass through this computer, but there is no"):
        await asyncio.to_thread(check, "default/db", "default/wal")
