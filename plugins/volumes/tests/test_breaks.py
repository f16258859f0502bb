"""Breaks in a volume's data, and what a node remembers of them."""

import json
from types import SimpleNamespace

import pytest
from kairos_volumes import orders
from kairos_volumes.backup.breaks import Contents, break_between
from kairos_volumes.backup.earlier import note_restore
from kairos_volumes.backup.history import History
from kairos_volumes.volume import Volume

from plugins.volumes.tests.records import signed_record

BEFORE = Contents("id", "uid", "directory", 5_000_000)


@pytest.mark.parametrize(
    ("before", "after", "words"),
    [
        ({}, {"size": 2_500_000}, ""),
        ({}, {"size": 2_499_999}, "shrunk from 5.0 MB to 2.5 MB"),
        ({"size": 60_000}, {"size": 1}, ""),
        ({"size": 1}, {"size": 0}, "shrunk"),
        ({}, {"directory": "new"}, "disk or directory was replaced"),
        ({"directory": ""}, {}, ""),
        ({}, {"directory": ""}, ""),
        ({"size": 0}, {"directory": "new", "uid": "new"}, ""),
        ({}, {"directory": "new", "uid": "new", "size": 9_000_000}, "claim was created again"),
        ({"directory": ""}, {"uid": "new"}, "claim was created again"),
        ({}, {"uid": "new"}, ""),
    ],
)
def test_a_break_is_another_directory_or_the_loss_of_most_data(before, after, words):
    found = break_between(BEFORE._replace(**before), BEFORE._replace(**after))
    assert words in found
    assert bool(found) == bool(words)


def test_a_break_outlasts_a_restart(tmp_path):
    fields = {"contents": BEFORE, "complete_time": 7, "break_reason": "why", "before_break": "id", "last_good": "good"}
    history = History(work=tmp_path, last=signed_record(), is_new=False, **fields)
    history.save()
    assert History.load(tmp_path) == history


def test_a_stored_history_with_only_a_record_gives_the_size_to_compare_with(tmp_path):
    record = signed_record(size=9)
    saved = {"last": record.to_json(), "holders": [], "pruned": 1, "order": "", "mount": "/", "restore": ""}
    (tmp_path / "history.json").write_text(json.dumps(saved))
    history = History.load(tmp_path)
    assert (history.contents, history.complete_time) == (Contents(record.id, "uid", "", 9), record.time)


@pytest.mark.parametrize(
    ("outcome", "is_move", "size", "break_reason"),
    [("done", False, 9, ""), ("done", True, 9, "of the backup"), ("failed why", False, BEFORE.size, "earlier")],
)
def test_a_restore_ends_a_break_but_a_move_does_not(tmp_path, monkeypatch, *, outcome, is_move, size, break_reason):
    record = signed_record(size=9, break_reason="of the backup")
    order = SimpleNamespace(record=record.to_json(), is_move=is_move)
    monkeypatch.setattr(orders, "restores", lambda host: {"order": order})
    history = History(work=tmp_path, contents=BEFORE, break_reason="earlier", is_new=False)
    volume = Volume(claim="default/db", uid="uid", name="db", restore=f"order {outcome}")
    assert note_restore(None, volume, history) is (outcome == "done")
    assert (history.contents.size, history.break_reason) == (size, break_reason)
    assert not note_restore(None, volume, history)
