"""The source digest, with which an agent detects that a running data plane is outdated."""

from __future__ import annotations

import sys
from pathlib import Path

import kairos_net_vpn
import pytest
from kairos_net_vpn.dataplane.program import name_of_program


def test_the_source_digest_covers_the_vpn_package_by_default() -> None:
    package = Path(kairos_net_vpn.__file__).parent
    assert name_of_program() == name_of_program(package)


def test_a_change_in_any_package_changes_the_source_digest(tmp_path: Path) -> None:
    source = tmp_path / "records" / "sealing.py"
    source.parent.mkdir()
    source.write_text("old")
    before = name_of_program(tmp_path)
    source.write_text("new")
    assert name_of_program(tmp_path) != before


def test_a_different_python_interpreter_changes_the_source_digest(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = name_of_program(tmp_path)
    monkeypatch.setattr(sys, "version", "another")
    assert name_of_program(tmp_path) != before


@pytest.mark.parametrize("module", ["prefixes", "rate_limit"])
def test_changing_a_core_module_of_the_data_plane_changes_the_source_digest(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, module: str
) -> None:
    before, changed = name_of_program(), tmp_path / "changed.py"
    changed.write_text("new")
    monkeypatch.setattr(f"kairos_core.net.{module}.__file__", str(changed))
    assert name_of_program() != before
