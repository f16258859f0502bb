"""A site with real holders, and a directory that has its outside copy."""

import hashlib
from base64 import b64decode
from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest
from kairos_volumes import orders
from kairos_volumes.cli import outside_copy
from kairos_volumes.cli.outside_copy import OutsideCopy
from kairos_volumes.offsite import copying
from kairos_volumes.offsite.contents import KIND, Contents
from kairos_volumes.offsite.copying import copy_volumes

from kairos_core import ControlError, SecretStr
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite.destination import parse_destination
from kairos_sdk.offsite.index import IndexKey, read_index
from kairos_sdk.offsite.store import Store
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_sdk.retention import HOUR
from plugins.volumes.tests.holders import open_site
from plugins.volumes.tests.records import identity

KEY = IndexKey.derive(identity(0), b"s" * 16)


class WatchedStore(Store):
    """Notes each upload, and refuses the files that a test names."""

    def __init__(self, directory, spool):
        super().__init__(parse_destination(str(directory)))
        self.uploads = []
        self.refused = ()
        self.is_full = False
        self.archived = ()
        self.spool = spool

    async def put(self, name, source, *, sha256=""):
        assert len(list(self.spool.iterdir())) <= 2, "the writer holds two files at a time"
        if source.read_bytes() in self.refused:
            raise OperationError("the bucket is full")
        if "/data/" in name:
            self.uploads.append(source.read_bytes())
        return await super().put(name, source, sha256=sha256)

    async def write(self, name, data):
        if self.is_full:
            raise OperationError("the bucket is full")
        return await super().write(name, data)

    async def verify(self, name, expected):
        self._require_readable(name)
        return await super().verify(name, expected)

    async def read(self, name, limit):
        self._require_readable(name)
        return await super().read(name, limit)

    def _require_readable(self, name):
        if any(part in name for part in self.archived):
            raise OperationError("a file is in an archive tier")


class World:
    """A site with the claim default/db on `node`, whose backups `holder` has. The master copies them to `nas`."""

    def __init__(self, site, nas):
        self.site = site
        self.nas = nas
        self.node = site.add()
        self.holder = site.add()
        self.store = WatchedStore(nas, site.master.parts.directory / "offsite-spool")
        self.assign("db")

    def assign(self, name, **fields):
        self.site.assign(self.node, name)
        self.site.volumes[f"default/{name}"] |= {"mode": "", **fields}

    async def back_up(self, *contents, after=HOUR, **fields):
        self.site.now += after
        digest = await self.node.back_up([self.holder], *contents, **fields)
        self.site.volumes[f"default/{fields.get('name', 'db')}"]["report"]["time"] = int(self.site.now)
        return digest

    async def copy(self, *, key=KEY, check=False, **settings):
        secret = SecretStr(key.secret.hex())
        settings = OffsiteSettings(destination=str(self.nas), salt=key.salt.hex(), index_key=secret, **settings)
        self.store.uploads.clear()
        return await copy_volumes(self.site.master.parts, settings, self.store, check=check)

    async def replace_often(self, **options):
        """Copy enough backups of one day that the files of those before them are deleted."""
        for _ in range(3):
            await self.back_up(after=60)
            await self.copy(**options)

    def forget(self, name="db", *, older_than=0):
        """Order the copy, but not the holder, to forget backups."""
        key = orders.key("kairos", "expire", f"default/{name}")
        self.site.orders[key] = [self.site.now - older_than, self.site.uid]

    async def copied(self):
        index = (await read_index(self.store, self.site.uid, KIND, KEY)).index
        return [each.record.digest for each in Contents.of(index).backups]

    def packs(self):
        return {file.read_bytes() for file in self.nas.glob("*/volumes/*/*/*/data/*/*")}

    def file(self, content):
        [file] = self.nas.rglob(hashlib.sha256(content).hexdigest())
        return file

    def indexes(self):
        return sorted(self.nas.glob("*/indexes/volumes/*"))


@pytest.fixture
async def world(tmp_path, monkeypatch):
    (tmp_path / "nas").mkdir()
    async with AsyncExitStack() as stack:
        site = await stack.enter_async_context(open_site(tmp_path, monkeypatch))
        monkeypatch.setattr(copying, "time", SimpleNamespace(time=lambda: site.now))
        monkeypatch.setattr(outside_copy, "read_operator_keys", lambda: [identity(0)])
        world = World(site, tmp_path / "nas")
        await stack.enter_async_context(world.store)
        yield world


def read_back(nas):
    """Return the content of the files that a restore of default/db passes to the bridge."""
    received = {}

    def put(body, route, digest, size):
        received[digest] = received.get(digest, b"") + b64decode(body["data"])
        return {"offset": len(received[digest])}

    copy = OutsideCopy(parse_destination(str(nas)))
    if not (records := copy.records("default/db")):
        raise ControlError(copy.explain_absence("default/db"))
    with copy.uploaded(SimpleNamespace(api=SimpleNamespace(put=put, delete=lambda *_: None)), records[0]):
        return set(received.values())
