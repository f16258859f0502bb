"""Two masters that cannot reach each other write the same files to the outside copy."""

import hashlib
from types import SimpleNamespace

import pytest
from kairos_fleet.offsite.setup_files import KIND, PluginFile, SetupFiles

from kairos_core import Identity, SecretStr
from kairos_sdk.blobs.store import Blob
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.index import IndexKey, read_index
from kairos_sdk.offsite.store import Store
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_testing.jobs import FakeJobHost

KEY = IndexKey(b"s" * 16, b"k" * 32)
RECORD = SimpleNamespace(serial=1, time=1, recipient=Identity(b"1" * 32).peer_id)
CONTENT = b"a map of the world"
FILE = PluginFile("maps", Blob(hashlib.sha256(CONTENT).hexdigest(), len(CONTENT)))


def master(directory, store, settings, clock_offset):
    host = FakeJobHost(directory)
    host.clock_offset = clock_offset
    host.named_files = lambda: {"maps/world": [(FILE.blob.digest, FILE.blob.size)]}
    path = FILE.store_on(host).path(FILE.blob)
    path.parent.mkdir(parents=True)
    path.write_bytes(CONTENT)
    return SetupFiles(host, store, settings, "one")


@pytest.mark.parametrize("clock_offset", [-9000, 9000])
@pytest.mark.parametrize("is_overwritten", [False, True])
async def test_the_newest_index_is_right_after_both_have_finished(tmp_path, is_overwritten, clock_offset):
    (tmp_path / "copy").mkdir()
    secrets = {"salt": KEY.salt.hex(), "index_key": SecretStr(KEY.secret.hex())}
    settings = OffsiteSettings(destination=str(tmp_path / "copy"), **secrets)
    destination = Destination.from_settings(settings)
    async with Store(destination) as store, Store(destination) as other_store:
        other = master(tmp_path / "other", other_store, settings, clock_offset)
        put = store.put

        async def put_beside_the_other(*arguments, **options):
            store.put = put
            if not is_overwritten:
                await other.add(RECORD, [1], verifies=False)
            stored = await put(*arguments, **options)
            if is_overwritten:
                await other.add(RECORD, [1], verifies=False)
            return stored

        store.put = put_beside_the_other
        await master(tmp_path / "own", store, settings, 0).add(RECORD, [1], verifies=False)

        [(name, stored)] = (await read_index(store, "one", KIND, KEY)).index.files.items()
        assert await store.verify(name, stored)
