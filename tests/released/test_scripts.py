"""Scripts that follow a released manual get the same exit codes, JSON fields and results from today's code."""

import asyncio

import pytest

from bench.idling.commits import install_commit
from kairos_testing.lab import Lab
from kairos_testing.virtual.programs import RESTIC
from kairos_testing.volumes import fetch_restic
from tests.released.script import Manual, Script
from tests.released.sequences import everyday, losses, rebuild
from tests.released.sources import COMMITS
from tests.virtual_runs import run

pytestmark = [
    pytest.mark.timeout(900),
    pytest.mark.parametrize(
        ("version", "sequence"),
        [
            ("0.3.0", everyday),
            ("0.4.0", everyday),
            ("0.5.0", everyday),
            ("0.7.0", everyday),
            pytest.param("0.6.0", everyday, marks=pytest.mark.thorough),  # that of 0.7.0 has all its steps
            pytest.param("0.3.0", losses, marks=pytest.mark.thorough),
            pytest.param("0.4.0", losses, marks=pytest.mark.thorough),
            pytest.param("0.4.0", rebuild, marks=pytest.mark.thorough),
            pytest.param("0.5.0", losses, marks=pytest.mark.thorough),
            pytest.param("0.5.0", rebuild, marks=pytest.mark.thorough),
            pytest.param("0.6.0", losses, marks=pytest.mark.thorough),
            pytest.param("0.6.0", rebuild, marks=pytest.mark.thorough),
            pytest.param("0.7.0", losses, marks=pytest.mark.thorough),
            pytest.param("0.7.0", rebuild, marks=pytest.mark.thorough),
        ],
    ),
]


async def play(lab, manual, sequence):
    await sequence(Script(lab, manual, RESTIC))


@pytest.mark.simulation
def test_a_script_of_a_release_works_today(version, sequence):
    run(play, Manual.of(version), sequence)


@pytest.mark.system
@pytest.mark.thorough
async def test_the_release_itself_meets_the_expectations(version, sequence, tmp_path):
    program = await asyncio.to_thread(install_commit, COMMITS[version], tmp_path)
    restic = await asyncio.to_thread(fetch_restic)
    async with Lab() as lab:
        await sequence(Script(lab, Manual.of(version), str(restic), program))
