"""The store on a simulated machine."""

import sys

import pytest

from tests.virtual_runs import run

pytestmark = pytest.mark.simulation

PROGRAM = """
import asyncio, pathlib, time
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite.destination import parse_destination
from kairos_sdk.offsite.store import Store

async def main():
    pathlib.Path("/var/lib/nas").mkdir(parents=True)
    async with Store(parse_destination("/var/lib/nas"), limit_mbit=0.008) as store:
        await store.check()
        started = time.monotonic()
        await store.write("slow", bytes(2_000_000))
        print(time.monotonic() - started)
    bucket = parse_destination("s3://bucket", endpoint="http://127.0.0.1:9000").with_credentials("id", "secret")
    async with Store(bucket) as store:
        try:
            await store.check()
        except OperationError as error:
            print(error)

asyncio.run(main())
"""


async def use_stores(lab):
    machine = await lab.add("node-1")
    return (await machine.run(sys.executable, "-c", PROGRAM, timeout=3600)).stdout.splitlines()


def test_a_limited_upload_may_outlast_the_timeout_and_the_s3_client_runs():
    seconds, error = run(use_stores, seed=1).result
    assert float(seconds) == pytest.approx(2000, abs=20)
    assert "http://127.0.0.1:9000 cannot be reached" in error
