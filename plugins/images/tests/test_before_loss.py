"""The commands that take a machine away name the images that only it holds, and wait for their copies."""

from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from kairos_images.cli import before_loss, loss_handler

from kairos_app.api.client import NoAnswerError
from kairos_app.cli import progress
from kairos_core import ControlError

ALONE = {"name": "shop:1", "state": "current", "reference": "shop@1", "digest": f"sha256:{'a' * 64}"}
ALONE |= {"held_by": ["peer"], "copying": [], "problems": ["two: its disk is full"]}
COPYING = {**ALONE, "copying": ["two"]}
COPIED = {**ALONE, "held_by": ["peer", "other"]}


@pytest.fixture
def run(monkeypatch):
    monkeypatch.setattr(progress, "POLL_INTERVAL", 0)

    def run(rows, *options):
        monkeypatch.setattr(before_loss, "ApiClient", lambda api: SimpleNamespace(get=lambda _: [rows.pop(0)]))
        result = CliRunner().invoke(loss_handler.save_images, ["peer", "--wait=100", *options])
        assert not rows
        return result.stdout + str(result.exception or "")

    return run


def test_the_plan_names_the_images_that_only_the_machine_holds(run):
    assert "LOST, because only it holds them: shop:1\n" in run([ALONE], "--dry-run")
    assert "holds them: shop:1@sha256:aaaaaaaaaaaa\n" in run([{**ALONE, "state": "previous"}], "--dry-run")
    assert "LOST" in run([COPYING], "--dry-run", "--wait=0")
    assert run([COPYING], "--dry-run").startswith("First, other machines get copies")


@pytest.mark.parametrize(
    "row", [COPIED, {**ALONE, "held_by": ["other"]}, {**ALONE, "state": "incomplete"}, {"state": "current"}]
)
def test_the_plan_says_nothing_about_other_images(run, row):
    assert run([row], "--dry-run") == ""


def test_the_removal_waits_for_copies_but_not_for_an_announced_loss(run):
    assert run([COPYING, COPYING, COPIED]) == ""
    assert run([ALONE]) == ""


def test_nothing_is_removed_if_a_copy_fails_or_takes_too_long(run):
    assert "nothing was removed, because only it holds shop:1. two: its disk is full" in run([COPYING, ALONE])
    assert "still copying" in run([COPYING, COPYING], "--wait=0")


@pytest.mark.parametrize(("error", "code"), [(NoAnswerError("it is busy."), 1), (ControlError("no such job"), 0)])
def test_a_failed_check_stops_the_removal_unless_the_agent_lacks_the_job(monkeypatch, error, code):
    def get(_):
        raise error

    monkeypatch.setattr(before_loss, "ApiClient", lambda api: SimpleNamespace(get=get))
    result = CliRunner().invoke(loss_handler.save_images, ["peer", "--wait=100"])
    assert result.exit_code == code
    assert ("could not be checked: it is busy. Run this again. To remove it anyway" in str(result.exception)) == bool(
        code
    )
