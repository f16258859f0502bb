"""The lifecycle test accepts a warning about missing copies only if it is true, and demands it then."""

from dataclasses import replace
from pathlib import Path

import pytest

from kairos_testing.lifecycle.copies import INTERVAL, backups_have_copies
from kairos_testing.lifecycle.invariants import status_is_truthful
from kairos_testing.lifecycle.model import Contents, Definition, Model, Volume
from kairos_testing.lifecycle.observation import MachineView, Observation, OutsideCopyView, VolumeView
from kairos_testing.lifecycle.stored_backups import StoredBackup

MODEL = Model(
    contents=Contents(definition=Definition(version="v1.34.1"), claims=frozenset({"shop/db"})),
    volumes={"shop/db": Volume(export=Path(), disk="a", time=2)},
    has_shared_settings=False,
)
BEFORE_MOVE = StoredBackup(time=1, id="before", claim="shop/db", author="peer-two")
OWN = StoredBackup(time=2, id="own", claim="shop/db", author="peer-one")


def observation(one, two, code="", *, is_two_on=False, unix_now=10):
    """The volume is on the machine `one`. The arguments `one` and `two` are the backups on each machine."""
    findings = [{"code": code, "subject": "shop/db", "message": "a warning"}] if code else []
    return Observation(
        machines={"one": MachineView(disk="a"), "two": MachineView(disk="b", is_on=is_two_on)},
        api="",
        members=[{"name": "one", "peer": "peer-one", "state": "ready", "alive": True}],
        volumes={"shop/db": VolumeView(node="one", data=1, backups={"one": frozenset(one), "two": frozenset(two)})},
        findings=findings,
        complaints=[f"{each['message']}. To fix it: wait" for each in findings],
        unix_now=unix_now,
    )


@pytest.mark.parametrize(
    "seen",
    [
        observation([], [OWN]),
        observation([], [OWN], is_two_on=True),
        observation([], [OWN], "backup-no-copy"),
        observation([BEFORE_MOVE], [], "volume-copy-failed"),
        observation([OWN], [OWN], "volume-copy-failed"),
        observation([], [BEFORE_MOVE], "volume-backup-late"),
        observation([], [], "volume-backup-late"),
        observation([], [OWN], "volume-backup-late", unix_now=2 * INTERVAL),
    ],
)
def test_copies_and_true_warnings_are_accepted(seen):
    assert list(backups_have_copies(MODEL, seen)) == []
    assert not any("a warning" in each for each in status_is_truthful(MODEL, seen))


@pytest.mark.parametrize(("outside", "is_accepted"), [(OWN, True), (BEFORE_MOVE, False)])
def test_a_machine_that_is_alone_needs_no_warning_if_the_outside_copy_has_its_newest_backup(outside, is_accepted):
    copy = OutsideCopyView(newest_backup="", volume_backups=frozenset({outside}))
    seen = replace(observation([BEFORE_MOVE, OWN], []), outside_copy=copy)
    assert (list(backups_have_copies(MODEL, seen)) == []) == is_accepted


@pytest.mark.parametrize(
    ("seen", "problem"),
    [
        (observation([OWN], [BEFORE_MOVE], is_two_on=True), "the volume shop/db has its newest backup on no other"),
        (observation([], [], "volume-backup-late", is_two_on=True), "the volume shop/db has its newest backup on no"),
        (observation([BEFORE_MOVE], []), "the status does not say"),
        (observation([], [OWN], "backup-no-copy", is_two_on=True), "the status says: a warning"),
        (observation([], [OWN], "volume-copy-failed"), "the status says: a warning"),
        (observation([OWN], [OWN], "volume-copy-failed", is_two_on=True), "the status says: a warning"),
        (observation([], [OWN], "volume-backup-late"), "the status says: a warning"),
    ],
)
def test_missing_copies_silence_and_false_warnings_are_found(seen, problem):
    assert next(backups_have_copies(MODEL, seen)).startswith(problem)


def test_a_volume_that_has_returned_to_its_machine_has_no_backup_since_then():
    model = replace(MODEL, volumes={"shop/db": Volume(export=Path(), disk="b", time=OWN.time)})
    assert list(backups_have_copies(model, observation([], [OWN], "volume-backup-late"))) == []
