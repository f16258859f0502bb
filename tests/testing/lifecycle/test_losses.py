"""The invariant that no backup and no object is gone, unless a plan has named it."""

from dataclasses import replace

import pytest

from kairos_testing.lifecycle.losses import DAY, confirm_losses, losses_are_named
from kairos_testing.lifecycle.model import Contents, Definition, Model, Retention
from kairos_testing.lifecycle.observation import INSIDE, OUTSIDE, ApiView, Observation
from kairos_testing.lifecycle.stored_backups import StoredBackup

DAILY = [StoredBackup(time=day * DAY, id=f"day-{day}") for day in range(40)]
API = ApiView(uid="ours", nodes={}, deployed=frozenset({"deployed-1", "deployed-12"}))


def holding(backups, store="disk", place=INSIDE, **fields):
    return Observation(machines={}, **{"api": API, **fields}, backups={place: {store: frozenset(backups)}})


def model_after(seen, **retention):
    contents = Contents(definition=Definition(version="v1.34.1"), deployed=API.deployed)
    model = Model(contents=contents, has_shared_settings=False, retention=Retention(**retention))
    confirm_losses(model, seen)
    return model


def gone(model, seen):
    return [problem.split()[2] for problem in losses_are_named(model, seen)]


def test_old_backups_may_expire_but_recent_ones_may_not():
    model = model_after(holding(DAILY))
    assert gone(model, holding(DAILY[-24:])) == []
    assert gone(model, holding(DAILY[:30] + DAILY[31:])) == ["day-30"]


@pytest.mark.parametrize("place", [INSIDE, OUTSIDE])
def test_only_a_plan_may_lower_the_retention(place):
    model = model_after(holding(DAILY, place=place), daily=90)
    assert gone(model, holding(DAILY[2:], place=place)) == ["day-1", "day-0"]
    assert gone(model, holding(DAILY[2:], place=place, plans=["p2p.retention.daily goes down from 90 to 7."])) == []


def test_a_machine_that_is_off_must_bring_its_backups_back():
    model = model_after(holding(DAILY[-1:]))
    without_it = holding([], "another disk")
    assert gone(model, without_it) == []
    confirm_losses(model, without_it)
    assert gone(model, holding([])) == ["day-39"]


def test_a_plan_excuses_only_the_object_that_it_names():
    plan = "Kubernetes deletes 1 object that the new /a.yaml lacks: ConfigMap deployed-12."
    seen = holding([], api=replace(API, deployed=frozenset()), plans=[plan])
    assert gone(model_after(holding([])), seen) == ["deployed-1"]
