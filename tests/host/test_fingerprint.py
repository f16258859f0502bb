"""Machine fingerprints: a small hardware change does not count as a different machine."""

from __future__ import annotations

from pathlib import Path

import pytest

from kairos_core.host.fingerprint import Fingerprint, FingerprintFile, read_fingerprint

HERE = Fingerprint("a system", frozenset({"02:00:00:00:00:01", "02:00:00:00:00:02"}))


@pytest.mark.parametrize(
    ("marks", "is_elsewhere"),
    [
        (HERE, False),
        (Fingerprint("a system", frozenset({"02:00:00:00:00:02", "02:00:00:00:00:09"})), False),  # one NIC replaced
        (Fingerprint("a system", frozenset({"02:00:00:00:00:09"})), True),  # a cloned disk, or the only NIC replaced
        (Fingerprint("another", HERE.cards), True),
        (Fingerprint("a system", frozenset()), False),  # no NIC detected yet
    ],
)
def test_a_changed_machine_fingerprint_is_reported_until_it_is_saved(
    marks: Fingerprint, is_elsewhere: bool, tmp_path: Path
) -> None:
    assert not FingerprintFile(tmp_path, HERE).is_elsewhere, "a new identity belongs to the machine that created it"
    home = FingerprintFile(tmp_path, marks)
    assert home.is_elsewhere is is_elsewhere
    home.settle()
    assert not FingerprintFile(tmp_path, marks).is_elsewhere
    if not marks.cards:
        assert not FingerprintFile(tmp_path, HERE).is_elsewhere, "the saved MAC addresses are kept"


@pytest.mark.parametrize("record", ["", "{", "[]", '{"system": "a system", "cards": 1}'])
def test_a_corrupt_fingerprint_file_is_rewritten(record: str, tmp_path: Path) -> None:
    (tmp_path / "machine").write_text(record)
    assert not FingerprintFile(tmp_path, HERE).is_elsewhere
    assert FingerprintFile(tmp_path, Fingerprint("another", frozenset())).is_elsewhere


def test_the_fingerprint_uses_only_the_mac_addresses_of_lan_interfaces(tmp_path: Path) -> None:
    for name, address in (("eth0", "02:00:00:00:00:01"), ("docker0", "02:00:00:00:00:03"), ("lo", "00:00:00:00:00:00")):
        (tmp_path / "sys/class/net" / name).mkdir(parents=True)
        (tmp_path / "sys/class/net" / name / "address").write_text(f"{address}\n")
    marks = read_fingerprint(tmp_path)
    assert marks.cards == {"02:00:00:00:00:01"}
    assert len(marks.digest) == 16
    assert marks.digest != HERE.digest
