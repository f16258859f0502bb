"""As with 0.6.0, `kairos restore --yes` leaves the volumes of a master that is only switched off. In virtual time.

tests/offsite/test_lost_masters_volume.py has the other case: the volumes of the only master are restored.
"""

import asyncio
import json

import pytest

from tests.offsite.mirrored import Mirrored
from tests.virtual_runs import run

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(900)]

FILE = "/var/lib/rancher/data/shop/file"


async def restore_without(lab, count):
    cluster = await Mirrored.form(lab, 3)
    await cluster.kairos("cluster", "grow", "--masters", "3", "--yes")
    await cluster.wait_until_ready()
    first, second, owner = cluster.nodes
    await cluster.add_volume("shop", owner, first)
    backup = await cluster.back_up()
    await asyncio.sleep(30)
    owner.machine.path(FILE).write_text("newer orders")
    absent = [owner, second][:count]
    for each in absent:
        await each.machine.power_off()
    await asyncio.sleep(30)

    said = await cluster.kairos("restore", *([backup] if count == 1 else []), "--yes")
    assert "--yes does so unasked" not in said
    assert "If that machine is lost: kairos volume restore default/shop" in said

    for each in absent:
        await each.machine.power_on()
        await each.start()
    await cluster.wait_until_ready()
    await asyncio.sleep(120)
    assert [each.machine.path(FILE).read_text() for each in cluster.nodes if each.machine.path(FILE).exists()] == [
        "newer orders"
    ]
    [volume] = json.loads(await cluster.kairos("volume", "list", "--json"))
    assert (volume["node"], volume["state"]) == (owner.name, "ok")


@pytest.mark.parametrize("count", [1, 2])
def test_masters_that_were_off_during_a_restore_return_with_their_volumes(count):
    run(restore_without, count, seed=1)
