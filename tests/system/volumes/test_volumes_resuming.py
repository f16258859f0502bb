"""The real restic continues an interrupted backup from whichever of its files are left."""

import asyncio
import os
import shutil

import pytest
from kairos_volumes.backup.copies import Copies
from kairos_volumes.backup.history import History
from kairos_volumes.backup.taking import Plan, take_backup
from kairos_volumes.restic import repository
from kairos_volumes.volume import Volume

from kairos_sdk.errors import OutageError
from kairos_testing.volumes import fetch_restic
from plugins.volumes.tests.holders import Machine, open_site
from plugins.volumes.tests.records import identity

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(600)]

SIZE = 1_000_000


@pytest.fixture
async def site(tmp_path, monkeypatch):
    monkeypatch.setattr(Machine, "operator", identity(0).peer_id)
    async with open_site(tmp_path, monkeypatch) as site:
        site.node = site.add(restic=str(await asyncio.to_thread(fetch_restic)))
        site.holder = site.add(restic=site.node.settings.restic)
        site.assign(site.node)
        site.history = History(work=tmp_path / "work")
        site.data = tmp_path / "data"
        site.data.mkdir()
        (site.data / "file").write_bytes(os.urandom(SIZE))
        yield site


async def back_up(site):
    volume = Volume(claim="default/db", uid="uid-db", name="pv", path=str(site.data))
    await take_backup(site.node.parts, volume, site.history, Plan(group=None))


async def check_backup(site):
    record = site.history.last
    async with repository.open_repository(site.holder.parts, site.directory / "check") as opened:
        opened.password = site.node.identity.secret("volume password", record.repository.encode()).hex()
        await opened.load(record)
        await opened.restic(site.data, "check", "--read-data", "--no-lock")


async def lose_connection(copies, *_):
    await copies.flush()
    raise OutageError("no answer")


async def interrupt(site, monkeypatch):
    with monkeypatch.context() as outage:
        outage.setattr(Copies, "finish", lose_connection)
        with pytest.raises(OutageError):
            await back_up(site)


async def test_a_single_machine_resumes_a_later_backup(site, monkeypatch):
    site.remove(site.holder)
    site.holder = site.node
    await back_up(site)
    (site.data / "new").write_bytes(os.urandom(SIZE))
    await interrupt(site, monkeypatch)
    await back_up(site)
    await check_backup(site)
    assert sum(each.stat().st_size for each in site.node.file(b"").parent.iterdir()) // SIZE == 2


@pytest.mark.parametrize(("loss", "copies"), [("nothing", 1), ("the holder's files", 1), ("the headers", 2)])
async def test_a_resumed_backup_is_complete_whatever_was_lost_meanwhile(site, monkeypatch, loss, copies):
    held = site.holder.file(b"").parent
    await interrupt(site, monkeypatch)
    headers = list(site.history.work.glob("unfinished/*/*/data.*"))
    assert 0 < sum(each.stat().st_size for each in headers) < 1000
    if loss == "the holder's files":
        shutil.rmtree(held)
        site.holder.restart()
    elif loss == "the headers":
        for each in headers:
            each.write_bytes(b"")
    await back_up(site)
    await check_backup(site)
    assert sum(each.stat().st_size for each in held.iterdir()) // SIZE == copies


async def test_a_restic_without_the_flag_for_its_timeout_takes_backups(site, monkeypatch):
    monkeypatch.setattr(repository, "_TIMEOUT_FLAG", "--flag-of-a-later-version")
    await back_up(site)
    assert site.holder.held() == [site.history.last.digest]
