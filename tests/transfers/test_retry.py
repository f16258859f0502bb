"""How long a transfer waits for a lost connection."""

import asyncio
import time

import pytest

from kairos_core import TransportError
from kairos_core.errors import UnknownServiceError
from kairos_sdk.errors import OperationError, OutageError
from kairos_sdk.transfers.retry import MAX_OUTAGE, MAX_PAUSE, retry_outages
from tests.virtual_clock import virtual_clock


@pytest.mark.parametrize(("outage", "delay"), [(3, 1), (600, MAX_PAUSE)])
async def test_a_transfer_continues_soon_after_an_outage(outage, delay):
    async def attempt():
        if time.monotonic() < back_at:
            raise TransportError("no route")
        return time.monotonic()

    with virtual_clock():
        back_at = time.monotonic() + outage
        assert await retry_outages(attempt) <= back_at + delay


async def test_a_transfer_with_progress_has_no_time_limit():
    received = bytearray()

    async def attempt():
        await asyncio.sleep(2 * MAX_OUTAGE)
        received.append(0)
        if len(received) < 100:
            raise OutageError("no route")

    with virtual_clock():
        await retry_outages(attempt, done=lambda: len(received))
    assert len(received) == 100


@pytest.mark.parametrize(
    ("error", "seconds"),
    [(OutageError("no route"), MAX_OUTAGE), (OperationError("no room"), 0), (UnknownServiceError("no plugin"), 0)],
)
async def test_a_long_outage_ends_a_transfer_and_a_refusal_does_so_at_once(error, seconds):
    async def attempt():
        raise error

    with virtual_clock():
        start = time.monotonic()
        with pytest.raises(type(error)):
            await retry_outages(attempt, done=lambda: 5)
        assert seconds <= time.monotonic() - start <= 1.02 * seconds
