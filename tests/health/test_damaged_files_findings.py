from pathlib import Path

from kairos_app.health.damaged_files import MAX_NAMED, SHOWN_FOR, examine_damaged_files, examine_damaged_ledger
from kairos_core.model import Severity

STATE = Path("/var/lib/kairos")


def test_a_damaged_file_is_named_in_a_note_for_a_day():
    found = {STATE / "identity.kairos-damaged": 0.0, STATE / "engine_k3s-state.json.kairos-damaged": 100.0}
    [note] = examine_damaged_files(found, SHOWN_FOR)
    assert (note.code, note.verdict) == ("file-damaged", Severity.NOTE)
    assert note.message.endswith("/var/lib/kairos/*.kairos-damaged: engine_k3s-state.json")
    assert not list(examine_damaged_files(found, SHOWN_FOR + 100))


def test_a_clock_that_was_far_ahead_does_not_prolong_the_note():
    assert not list(examine_damaged_files({STATE / "identity.kairos-damaged": 365 * SHOWN_FOR}, 0))


def test_the_note_counts_the_files_that_it_does_not_name():
    [note] = examine_damaged_files({STATE / f"{number}.kairos-damaged": 0.0 for number in range(MAX_NAMED + 2)}, 0)
    assert note.message.endswith(" and 2 more")


def test_the_note_about_a_damaged_ledger_ends_without_a_restart():
    assert [each.code for each in examine_damaged_ledger("it was renamed", 60)] == ["ledger-damaged"]
    assert not [*examine_damaged_ledger("it was renamed", SHOWN_FOR), *examine_damaged_ledger(None, 60)]
