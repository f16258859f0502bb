"""Scripts that follow the last release's manual get the same exit codes, JSON fields and results from today's code."""

import asyncio

import pytest

from kairos_testing.lab import Lab
from kairos_testing.virtual.programs import RESTIC
from kairos_testing.volumes import fetch_restic
from tests.released.script import Manual, Script
from tests.released.sequences import everyday, losses, rebuild
from tests.released.sources import LAST_RELEASE
from tests.virtual_runs import run

pytestmark = [
    pytest.mark.timeout(900),
    pytest.mark.parametrize(
        "sequence",
        [everyday, pytest.param(losses, marks=pytest.mark.thorough), pytest.param(rebuild, marks=pytest.mark.thorough)],
    ),
]


async def play(lab, manual, sequence):
    await sequence(Script(lab, manual, RESTIC))


@pytest.mark.simulation
def test_a_script_of_a_release_works_today(sequence):
    run(play, Manual.of(LAST_RELEASE), sequence)


@pytest.mark.system
@pytest.mark.thorough
async def test_the_release_itself_meets_the_expectations(sequence, release):
    restic = await asyncio.to_thread(fetch_restic)
    async with Lab() as lab:
        await sequence(Script(lab, Manual.of(LAST_RELEASE), str(restic), release))
