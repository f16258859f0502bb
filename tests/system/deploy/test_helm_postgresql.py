"""Three masters run PostgreSQL from a Helm chart. All machines are lost, and a rebuild returns the rows.

All commands run on a laptop, as a user without root.
"""

import asyncio
import json
import re
import shlex
import shutil
from functools import partial
from pathlib import Path

import pytest

from kairos_testing.databases import postgresql_image
from kairos_testing.images import REGISTRY
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.kubernetes.tools import helm_program
from kairos_testing.lab import LabError
from kairos_testing.seaweedfs import BUCKET, SeaweedFS, credentials
from kairos_testing.ssh_site import TIMEOUT
from tests.system.deploy.test_real_databases import kubectl, until_nodes
from tests.system.deploy.test_tutorial import diagnosis_on_failure, provide_downloads, require_working_nodes
from tests.system.deploy.total_loss import (
    ACCESS_KEY,
    commands_below,
    keep_a_copy,
    lose_everything,
    recovery_phrase,
    type_in,
    until_said,
)
from tests.system.engines import distribution_with_addons

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(5400),
]

CHART = Path(__file__).with_name("postgresql_chart")
CLAIM = "default/data-orders-0"
BATCH = 1000

COMMAND_TIMEOUT = 1800.0
"""Seconds for one command. The restore also adds two masters, and restores the volume."""


async def prepare(distribution, site):
    """Provide the downloads, and give the user Helm."""
    site.timeout = COMMAND_TIMEOUT
    await provide_downloads(distribution, site)
    await asyncio.to_thread(shutil.copyfile, await asyncio.to_thread(helm_program), site.file("bin/helm"))
    site.file("bin/helm").chmod(0o755)


async def install_postgresql(site):
    site.file("postgres.tar").write_bytes(await asyncio.to_thread(postgresql_image, "localhost/postgres:1"))
    shutil.copytree(CHART, site.file("chart"))
    await site.sh("kairos image push postgres.tar")
    await site.sh(f"helm install orders ./chart --set image={REGISTRY}/postgres:1 --wait --timeout {TIMEOUT:.0f}s")
    await sql(site, "CREATE TABLE IF NOT EXISTS orders (id int PRIMARY KEY, item text NOT NULL)")


async def sql(site, statement):
    """Return the rows of a statement. It is repeated until the server answers, so it must be idempotent."""
    psql = f"psql --host=127.0.0.1 --no-align --tuples-only --command={shlex.quote(statement)}"
    return (await kubectl(site, f"exec orders-0 -- {psql}")).splitlines()


async def read_rows(site):
    return await sql(site, "SELECT id, item FROM orders ORDER BY id")


async def fill_table(site, count):
    """Add rows with random content until the table has this many, and return all rows."""
    values = f"SELECT id, md5(random()::text) FROM generate_series(1, {count}) AS id"
    await sql(site, f"INSERT INTO orders {values} ON CONFLICT DO NOTHING")
    rows = await read_rows(site)
    assert len(rows) == count
    return rows


async def back_up_volume(site):
    """Return the ID of a new backup."""
    done = await eventually(partial(site.sh, f"kairos volume backup {CLAIM}"), TIMEOUT)
    print(done.stdout)
    return re.search(r"\b([0-9a-f]{8}) \(", done.stdout)[1]


async def until_copied(site, server, *, objects, volume):
    """Wait until the bucket itself has the backups with these IDs."""
    key_id, secret = credentials()
    environment = f"AWS_ACCESS_KEY_ID={key_id} AWS_SECRET_ACCESS_KEY={shlex.quote(secret)}"
    command = f"{environment} kairos backup list s3://{BUCKET}/home --endpoint {server.endpoint} --json"

    async def look():
        [copy] = json.loads((await site.sh(command)).stdout)
        if not {objects, volume} <= {each["id"] for each in (*copy["backups"], *copy["volumes"])}:
            raise LabError(f"the outside copy lacks {objects} or {volume}: {copy}")

    await eventually(look, TIMEOUT)


async def rebuild(site, server, phrase):
    recover, init, deploy, restore, connect = commands_below("Rebuild the cluster", site, server)
    await type_in(site, recover, "Recovery phrase", phrase)
    await type_in(site, init, *ACCESS_KEY)
    await type_in(site, deploy)
    screen = await type_in(site, restore, *ACCESS_KEY, "Restore the cluster?", "y", f"Restore {CLAIM}?", "y")
    assert "Not restored" not in screen
    await type_in(site, connect)


async def test_the_rows_of_postgresql_from_a_helm_chart_survive_the_loss_of_three_masters(site):
    distribution = await distribution_with_addons()
    for number in (1, 2, 3):
        await site.add(f"pi-{number}")
    await prepare(distribution, site)
    server = await SeaweedFS.start(await site.lab.add("provider"))

    async with diagnosis_on_failure(site):
        phrase = recovery_phrase(await site.sh("kairos deploy --masters 3 pi@pi-1 pi@pi-2 pi@pi-3"))
        await until_nodes(site, masters=3, workers=0)
        await install_postgresql(site)
        await fill_table(site, BATCH)
        await back_up_volume(site)
        await keep_a_copy(site, server)

        # The cluster must keep the copy current by itself, and the rebuild must choose the later backup.
        copied = await fill_table(site, 2 * BATCH)
        volume = await back_up_volume(site)
        objects = json.loads((await site.sh("kairos backup create --json")).stdout)["id"]
        await until_copied(site, server, objects=objects, volume=volume)
        written = await fill_table(site, 3 * BATCH)

    site = await lose_everything(site, ["pi-1", "nuc-1", "nuc-2"], partial(prepare, distribution))
    async with diagnosis_on_failure(site):
        await rebuild(site, server, phrase)
        assert await read_rows(site) in (copied, written)  # an hourly backup may have saved the last rows too
        assert (await fill_table(site, 4 * BATCH))[: len(copied)] == copied
        release = json.loads((await eventually(partial(site.sh, "helm status orders --output json"), TIMEOUT)).stdout)
        assert release["info"]["status"] == "deployed"
        await until_nodes(site, masters=3, workers=0)
        await eventually(partial(require_working_nodes, site), TIMEOUT)
        await until_said(site, "kairos status --verbose", "outside copy updated")
