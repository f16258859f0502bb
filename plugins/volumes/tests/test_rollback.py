"""A node whose disk has gone back in time finds its own later backups on the holders."""

import pytest
from kairos_volumes.backup.history import History
from kairos_volumes.backup.rollback import notice_rollback
from kairos_volumes.volume import Volume

from kairos_sdk.retention import HOUR
from plugins.volumes.tests.holders import open_site

VOLUME = Volume(claim="default/db", uid="uid-db", name="db")


@pytest.fixture
async def site(tmp_path, monkeypatch):
    async with open_site(tmp_path, monkeypatch) as site:
        site.node = site.add()
        site.holder = site.add()
        site.assign(site.node)
        yield site


async def back_up(site, history=None, **fields):
    """Return the ID of a new backup, which `history` remembers if it is given."""
    site.now += HOUR
    if history is not None:
        history.note_signed(site.now)
    return (await site.node.back_up([site.holder], **fields))[:8]


async def test_the_last_good_one_of_the_forgotten_backups_is_named_and_the_break_is_saved(site, tmp_path):
    history = History(work=tmp_path)
    await back_up(site, history)
    await back_up(site)
    good = await back_up(site)
    newest = await back_up(site, missing="a file")
    assert await notice_rollback(site.node.parts, VOLUME, history)
    saved = History.load(tmp_path)
    assert (saved.before_break, saved.last.id, saved.holders) == (good, newest, [site.holder.peer])
    assert "went back" in saved.break_reason
    saved.start_from(None)
    assert not await notice_rollback(site.node.parts, VOLUME, saved)


async def test_a_backup_that_a_power_cut_has_interrupted_is_no_break(site, tmp_path):
    history = History(work=tmp_path)
    await back_up(site, history)
    await back_up(site, history)
    history.save()
    assert not await notice_rollback(site.node.parts, VOLUME, History.load(tmp_path))


async def test_a_holder_that_was_offline_shows_the_break_after_further_backups(site, tmp_path):
    history = History(work=tmp_path)
    await back_up(site, history)
    lost = await back_up(site)
    await back_up(site, history)
    site.holder.set_online(False)
    assert not await notice_rollback(site.node.parts, VOLUME, history)
    site.holder.set_online(True)
    assert await notice_rollback(site.node.parts, VOLUME, history)
    assert history.before_break == lost


async def test_a_new_history_notices_only_the_backups_after_its_beginning(site, tmp_path):
    await back_up(site)
    assert not await notice_rollback(site.node.parts, VOLUME, History(work=tmp_path, since=1))
    await back_up(site)
    assert await notice_rollback(site.node.parts, VOLUME, History.load(tmp_path))


async def test_the_holders_are_asked_again_only_after_a_leap_of_the_clock(site, tmp_path):
    history = History(work=tmp_path)
    await back_up(site, history)
    await notice_rollback(site.node.parts, VOLUME, history)
    await back_up(site)
    assert not await notice_rollback(site.node.parts, VOLUME, history)
    history.boot_time -= HOUR
    assert await notice_rollback(site.node.parts, VOLUME, history)
