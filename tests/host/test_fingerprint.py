"""Where an identity is at home: a machine that changes a little is the same one."""

from __future__ import annotations

from pathlib import Path

import pytest

from kairos_core.host.fingerprint import Fingerprint, FingerprintFile, read_fingerprint

HERE = Fingerprint("a system", frozenset({"02:00:00:00:00:01", "02:00:00:00:00:02"}))


@pytest.mark.parametrize(
    ("marks", "is_elsewhere"),
    [
        (HERE, False),
        (Fingerprint("a system", frozenset({"02:00:00:00:00:02", "02:00:00:00:00:09"})), False),  # one card was changed
        (Fingerprint("a system", frozenset({"02:00:00:00:00:09"})), True),  # a copied disk, or a new only card
        (Fingerprint("another", HERE.cards), True),
        (Fingerprint("a system", frozenset()), False),  # no card was found yet
    ],
)
def test_a_machine_that_is_not_like_before_raises_the_question_once(
    marks: Fingerprint, is_elsewhere: bool, tmp_path: Path
) -> None:
    assert not FingerprintFile(tmp_path, HERE).is_elsewhere, "a new identity is at home where it was made"
    home = FingerprintFile(tmp_path, marks)
    assert home.is_elsewhere is is_elsewhere
    home.settle()
    assert not FingerprintFile(tmp_path, marks).is_elsewhere
    if not marks.cards:
        assert not FingerprintFile(tmp_path, HERE).is_elsewhere, "what was known of the cards is not forgotten"


@pytest.mark.parametrize("record", ["", "{", "[]", '{"system": "a system", "cards": 1}'])
def test_a_damaged_record_is_written_anew(record: str, tmp_path: Path) -> None:
    (tmp_path / "machine").write_text(record)
    assert not FingerprintFile(tmp_path, HERE).is_elsewhere
    assert FingerprintFile(tmp_path, Fingerprint("another", frozenset())).is_elsewhere


def test_the_marks_are_those_of_the_cards_that_lead_to_a_lan(tmp_path: Path) -> None:
    for name, address in (("eth0", "02:00:00:00:00:01"), ("docker0", "02:00:00:00:00:03"), ("lo", "00:00:00:00:00:00")):
        (tmp_path / "sys/class/net" / name).mkdir(parents=True)
        (tmp_path / "sys/class/net" / name / "address").write_text(f"{address}\n")
    marks = read_fingerprint(tmp_path)
    assert marks.cards == {"02:00:00:00:00:01"}
    assert len(marks.digest) == 16
    assert marks.digest != HERE.digest
