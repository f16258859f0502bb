"""Downloads and copies of backups over a slow line that fails, in virtual time."""

import asyncio
import os
import time

import pytest
from kairos_fleet.backup import master

from kairos_sdk.blobs.store import KEEP_UNPINNED
from kairos_sdk.errors import OperationError, OutageError
from kairos_sdk.transfers.retry import MAX_OUTAGE
from tests.transfers.slow_line import SlowLine
from tests.virtual_clock import virtual_clock

SIZE = 4_000_000


@pytest.fixture
async def sites(network, monkeypatch):
    """A line, a machine at one of its ends, and two at the other."""
    monkeypatch.setattr(master, "LOOK", 5)
    with virtual_clock():
        nodes = [await network.add(name, site=name[:-1]) for name in ("home1", "shop1", "shop2")]
        yield SlowLine(nodes), *nodes


@pytest.mark.parametrize("outage", [3, 590, 600, 620])
async def test_a_file_enters_a_site_once_despite_an_outage(sites, outage):
    line, home, *shop = sites
    blob = home.put(os.urandom(SIZE))

    def download(node):
        others = [each.peer for each in shop]
        return node.blobs.downloads.complete(blob, lambda: node.blobs.fetch(blob, [home.peer], others=others))

    downloads = asyncio.gather(*map(download, shop))
    await line.cut_after(SIZE / 2)
    await asyncio.sleep(outage)
    for node in shop:
        state = await shop[0].blobs.downloads_of(node.peer)
        assert (state.done, state.total, state.is_waiting) == (pytest.approx(SIZE / 2, rel=0.1), SIZE, True)
    line.restore()
    await downloads
    assert line.carried < 1.05 * SIZE


async def test_a_download_ends_on_a_line_that_is_too_slow_for_a_chunk(sites):
    line, home, shop, _ = sites
    line.rate = 1000
    blob = home.put(os.urandom(200_000))
    assert (await shop.blobs.download(blob, [home.peer])).exists()


async def test_a_long_outage_ends_a_download_and_the_next_one_continues(sites):
    line, home, shop, _ = sites
    blob = home.put(os.urandom(SIZE))
    download = asyncio.create_task(shop.backups.fetch(blob, [home.peer]))
    await line.cut_after(SIZE / 2)
    with pytest.raises(OutageError, match="the connection is lost"):
        await download
    assert shop.jobs["fleet"].is_in_use, "a bridge that stops deletes the part"
    line.restore()
    await shop.backups.fetch(blob, [home.peer])
    assert line.carried < 1.05 * SIZE
    assert not shop.jobs["fleet"].is_in_use


async def test_a_search_among_lost_machines_fails_at_once(sites):
    line, home, shop, _ = sites
    await line.cut_after(0)
    async with asyncio.timeout(1):
        with pytest.raises(OperationError, match="home1: the line is down"):
            await shop.backups.fetch(home.put(b"x"), [home.peer])


async def test_an_old_part_stays_only_while_its_file_is_needed(sites):
    _, home, shop, _ = sites
    blob = home.put(b"abcd")
    await shop.blobs.upload(blob, 0, b"ab")
    [part] = shop.store.directory.iterdir()
    os.utime(part, (0, time.time() - 30 * KEEP_UNPINNED))
    shop.store.pins.append(lambda: {blob.digest})
    shop.store.sweep()
    assert part.exists()
    shop.store.pins.pop()
    shop.store.sweep()
    assert not part.exists()


async def test_the_check_of_a_copy_continues_after_an_outage(sites):
    line, home, shop, _ = sites
    check = asyncio.create_task(shop.blobs.check_copy(home.put(os.urandom(SIZE)), home.peer, max_outage=MAX_OUTAGE))
    await line.cut_after(SIZE / 2)
    await asyncio.sleep(600)
    line.restore()
    await check
    assert line.carried < 1.05 * SIZE


@pytest.mark.parametrize("outage", [3, 2 * MAX_OUTAGE])
async def test_the_copy_of_a_backup_continues_on_the_same_holder(network, sites, outage):
    line, home, *shop = sites
    network.elect(home)
    record = await home.take(SIZE)
    await line.cut_after(SIZE / 2)
    await asyncio.sleep(outage)
    line.restore(last=next(node for node in shop if node.store.received(record.blob)))
    await asyncio.sleep(300)
    assert home.backups.health().copies == ["shop1", "shop2"]
    assert line.carried < 1.05 * SIZE


async def test_a_slow_copy_does_not_delay_the_first_copy_of_the_next_backup(network, sites):
    line, home, *_ = sites
    line.rate = 5000
    neighbour = await network.add("home2", site="home")
    network.elect(home)
    await home.take(SIZE)
    await asyncio.sleep(100)
    record = await home.take(SIZE)
    await asyncio.sleep(15)
    assert record.id in neighbour.held()
