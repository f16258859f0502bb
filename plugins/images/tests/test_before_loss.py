"""The commands that take a machine away name the images that only it holds, and wait for their copies."""

from types import SimpleNamespace

import pytest
from kairos_images.cli import before_loss, loss_handler

from kairos_app.api.client import NoAnswerError
from kairos_app.cli import progress
from kairos_core import ControlError
from kairos_core.interfaces.loss import Loss

HANDLER = loss_handler.ImagesLossHandler()
ALONE = {"name": "shop:1", "state": "current", "reference": "shop@1", "digest": f"sha256:{'a' * 64}"}
ALONE |= {"held_by": ["peer"], "copying": [], "problems": ["two: its disk is full"]}
COPYING = {**ALONE, "copying": ["two"]}
COPIED = {**ALONE, "held_by": ["peer", "other"]}


def error_of(step, timeout=100):
    try:
        step(Loss(api=None, peer="peer", will_save=bool(timeout), timeout=timeout))
    except ControlError as error:
        return str(error)
    return ""


@pytest.fixture
def run(monkeypatch, capsys):
    monkeypatch.setattr(progress, "POLL_INTERVAL", 0)

    def run(rows, step=HANDLER.save, *, timeout=100):
        monkeypatch.setattr(before_loss, "ApiClient", lambda api: SimpleNamespace(get=lambda _: [rows.pop(0)]))
        error = error_of(step, timeout)
        assert not rows
        return capsys.readouterr().out + error

    return run


def test_the_plan_names_the_images_that_only_the_machine_holds(run):
    assert "LOST, because only it holds them: shop:1\n" in run([ALONE], HANDLER.plan)
    assert "holds them: shop:1@sha256:aaaaaaaaaaaa\n" in run([{**ALONE, "state": "previous"}], HANDLER.plan)
    assert "LOST" in run([COPYING], HANDLER.plan, timeout=0)
    assert run([COPYING], HANDLER.plan).startswith("First, other machines get copies")


@pytest.mark.parametrize("row", [{**ALONE, "held_by": ["other"]}, {**ALONE, "state": "incomplete"}])
def test_the_plan_says_nothing_about_other_images(run, row):
    assert run([row], HANDLER.plan) == ""


@pytest.mark.parametrize(
    ("reply", "activities", "is_named"),
    [({}, [], False), (None, [], True), ({}, [{"kind": "removal", "machines": ["other"]}], True)],
)
def test_another_holder_counts_only_if_it_answers_now_and_stays(monkeypatch, capsys, reply, activities, is_named):
    answers = {("images",): [COPIED], ("machines", "other", "ping"): {"reply": reply}}
    status = {"me": {"peer": "peer"}, "machines": [{"peer": "other", "alive": True}], "activities": activities}
    client = SimpleNamespace(get=lambda *route: answers[route], status=lambda: status)
    monkeypatch.setattr(before_loss, "ApiClient", lambda api: client)
    assert error_of(HANDLER.plan) == ""
    assert capsys.readouterr().out.endswith("offline or leaving: shop:1\n") == is_named


def test_the_removal_waits_for_copies_but_not_for_an_announced_loss(run):
    assert run([COPYING, COPYING, COPIED]) == ""
    assert run([ALONE]) == ""


def test_nothing_is_removed_if_a_copy_fails_or_takes_too_long(run):
    assert "nothing was removed, because only it holds shop:1. two: its disk is full" in run([COPYING, ALONE])
    assert "still copying" in run([COPYING, COPYING], timeout=0)


@pytest.mark.parametrize(
    ("error", "stops"), [(NoAnswerError("it is busy."), True), (ControlError("no such job"), False)]
)
def test_a_failed_check_stops_the_removal_unless_the_agent_lacks_the_job(monkeypatch, error, stops):
    def get(_):
        raise error

    monkeypatch.setattr(before_loss, "ApiClient", lambda api: SimpleNamespace(get=get))
    message = error_of(HANDLER.save)
    assert bool(message) == stops
    assert ("could not be checked: it is busy. Run this again. To remove it anyway" in message) == stops
