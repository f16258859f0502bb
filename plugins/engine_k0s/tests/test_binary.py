from __future__ import annotations

import os
from pathlib import Path

import pytest
from kairos_engine_k0s import K0sEngine
from kairos_engine_k0s.binary import find_program, install_program

from kairos_core import Attachment, EngineError, NodePlan, Role


def test_the_binary_for_this_architecture_is_installed_from_a_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("platform.machine", lambda: "aarch64")
    release = tmp_path / "release"
    release.mkdir()
    for name in ("k0s-v1.33.4+k0s.0-amd64", "k0s-v1.33.4+k0s.0-arm64", "k0s-airgap-bundle-v1.33.4+k0s.0-arm64"):
        (release / name).write_text(name)
    installed = install_program(release, tmp_path)
    assert Path(installed).read_text() == "k0s-v1.33.4+k0s.0-arm64"
    assert os.access(installed, os.X_OK)
    assert find_program(tmp_path) == installed


def test_the_error_for_a_missing_install_source_names_the_setting(tmp_path: Path) -> None:
    with pytest.raises(EngineError, match=r"Set k0s\.install\.source"):
        install_program(tmp_path / "nothing", tmp_path)
    assert find_program(tmp_path) is None


async def test_the_error_for_a_missing_k0s_binary_explains_how_to_install_it(tmp_path: Path) -> None:
    engine = K0sEngine(root=tmp_path)
    assert await engine.installed() is None
    with pytest.raises(EngineError, match="Put the k0s binary into /usr/local/bin"):
        await engine.apply(NodePlan(Role.MASTER, "a", Attachment()))
