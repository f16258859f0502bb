"""A pipeline applies a file with --reset beside a colleague's outside copy, with real agents in virtual time."""

import json

import pytest

from tests.offsite.mirrored import SECRET_KEY, URL, Mirrored
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]

QUOTA = "p2p.images.quota_mb"


async def apply_from_git(lab):
    cluster = await Mirrored.form(lab, 1)
    laptop = cluster.laptop.machine

    async def apply(*options):
        words = ("kairos", "apply", "--yes", "--json", *options)
        done = await laptop.run(*words, env=cluster.environment, timeout=900)
        assert SECRET_KEY not in done.stdout + done.stderr
        report = json.loads(done.stdout)
        return report["has_changes"], report["machines"][0]

    await cluster.apply("p2p: {loglevel: warning}")
    await cluster.mirror(*cluster.place)
    laptop.path("/run/git.yaml").write_text("p2p: {images: {quota_mb: 5000}}")
    reset = ("/run/git.yaml", "--reset")

    has_changes, planned = await apply(*reset, "--dry-run")
    assert has_changes
    assert [line.partition(":")[0] for line in planned["changes"]] == [f"+ {QUOTA}", "- p2p.loglevel"]
    assert await apply(*reset) == (True, planned)
    rollout = await cluster.rollout("settings")

    has_changes, machine = await apply(*reset)
    assert (has_changes, machine["changes"]) == (False, [])
    assert await cluster.rollout("settings") == rollout
    assert (machine["settings"][QUOTA], machine["settings"]["p2p.offsite.destination"]) == ("5000", URL)
    await cluster.until_written("datastore", cluster.back_up())

    await apply(*reset, "--unset", "p2p.offsite")
    has_changes, machine = await apply()
    assert (has_changes, machine["settings"]) == (False, {QUOTA: "5000"})


def test_a_reset_keeps_the_outside_copy_and_a_repeated_one_reports_no_change():
    run(apply_from_git)
