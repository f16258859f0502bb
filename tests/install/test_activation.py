"""Switching between the installed versions of the archive. Each tree here is a shell script in place of Kairos."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from kairos_app.cli import kairos
from kairos_app.install import activation
from kairos_app.install.definition import AgentService
from kairos_app.install.executable import running_program
from kairos_app.install.installer import Installation
from kairos_app.install.versions import DEFAULT_HOME, PACKAGED, Versions, home_of
from kairos_core.errors import ServiceError


@pytest.fixture
def versions(tmp_path: Path) -> Versions:
    return Versions(tmp_path / "opt", tmp_path / "local")


@pytest.fixture(autouse=True)
def service(tmp_path: Path, init: Any, monkeypatch: pytest.MonkeyPatch) -> Installation:
    (tmp_path / "run").mkdir()
    installation = Installation(init, tmp_path, is_live=True)
    monkeypatch.setattr(activation, "services", lambda: [installation] if installation.is_installed() else [])
    return installation


def unpacked(versions: Versions, build: str, script: str = "") -> Path:
    tree = versions.home.parent / "unpacked" / build / "kairos"
    (tree / "bin").mkdir(parents=True, exist_ok=True)
    (tree / "BUILD").write_text(f"{build}\n")
    (tree / "bin/kairos").write_text(f"#!/bin/sh\n{script}\necho {build}\n")
    (tree / "bin/kairos").chmod(0o755)
    return tree


def activate(versions: Versions, tree: Path | str, *, restart: bool = True) -> list[str]:
    source = unpacked(versions, tree) if isinstance(tree, str) else tree
    return list(activation.activate(versions, source, test=True, restart=restart))


def listing(versions: Versions) -> list[str]:
    return sorted(
        f"{path.name}={path.resolve().name}" if path.is_symlink() else path.name for path in versions.home.iterdir()
    )


def test_an_upgrade_keeps_one_previous_version_to_roll_back_to(versions: Versions, tmp_path: Path) -> None:
    for build in "123":
        activate(versions, build)
    assert listing(versions) == ["2", "3", "current=3", "previous=2"]
    activate(versions, versions.home / "2")
    assert listing(versions) == ["2", "3", "current=2", "previous=3"]
    assert subprocess.check_output([tmp_path / "local/bin/kairos"], text=True) == "2\n"


def test_a_version_that_fails_its_self_test_changes_nothing(versions: Versions) -> None:
    activate(versions, "1")
    with pytest.raises(ServiceError, match="nothing was changed: no TLS"):
        activate(versions, unpacked(versions, "2", "echo Error: no TLS >&2; exit 1"))
    assert listing(versions) == ["1", "current=1"]


def test_a_self_test_that_hangs_fails(versions: Versions, monkeypatch: pytest.MonkeyPatch) -> None:
    activate(versions, "1")
    monkeypatch.setattr("kairos_app.install.activation.SELF_TEST_TIMEOUT", 0.05)
    with pytest.raises(ServiceError, match="nothing was changed: it did not end within"):
        activate(versions, unpacked(versions, "2", "exec sleep 600"))
    assert listing(versions) == ["1", "current=1"]


def test_installing_an_archive_keeps_an_existing_venv_in_the_same_directory(
    versions: Versions, service: Installation, init: Any, tmp_path: Path
) -> None:
    old = versions.home / "bin/kairos"
    for file in (old, tmp_path / "local/bin/kairos"):
        file.parent.mkdir(parents=True)
    old.touch()
    (tmp_path / "local/bin/kairos").symlink_to(old)
    service.install(AgentService((str(old),)), now=True)
    assert f"`{versions.program} install`" in activate(versions, "1")[-1]
    assert listing(versions) == ["1", "bin", "current=1"]
    assert (tmp_path / "local/bin/kairos").readlink() == versions.program
    assert "restart" not in init.told


def test_the_kairos_command_of_another_installation_is_not_overwritten(versions: Versions, tmp_path: Path) -> None:
    (tmp_path / "local/bin").mkdir(parents=True)
    (tmp_path / "local/bin/kairos").write_text("theirs")
    with pytest.raises(ServiceError, match="belongs to another installation"):
        activate(versions, "1")
    assert (listing(versions), (tmp_path / "local/bin/kairos").read_text()) == ([], "theirs")


def test_a_running_agent_restarts_once_for_each_new_version(
    versions: Versions, service: Installation, init: Any
) -> None:
    activate(versions, "1")
    service.install(AgentService((str(versions.program),)), now=True)
    assert activate(versions, "2")[-1] == "restarted the agent"
    assert "already" in activate(versions, "2")[-1]
    service.stop()
    activate(versions, "3")
    assert init.told == ["reload", "start", "restart", "stop"]


def test_a_skipped_agent_restart_happens_at_the_next_installation(versions: Versions, service: Installation) -> None:
    agent = AgentService((str(versions.program),))
    service.install(agent, now=True)
    activate(versions, "1", restart=False)
    assert service.install(agent, now=True).started == "restarted"


def test_a_failed_restart_gives_the_rollback_command(
    versions: Versions, service: Installation, init: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*, afresh: bool) -> None:
        raise ServiceError("systemctl failed")

    activate(versions, "1")
    service.install(AgentService((str(versions.program),)), now=True)
    monkeypatch.setattr(init, "start", fail)
    with pytest.raises(ServiceError, match=f"To roll back: {versions.home}/previous/bin/kairos self activate"):
        activate(versions, "2")


def test_versions_used_by_a_package_or_a_running_process_are_not_deleted(versions: Versions) -> None:
    activate(versions, "1")
    (versions.home / "1" / PACKAGED).touch()
    activate(versions, "2")
    with subprocess.Popen([shutil.copy("/bin/cat", versions.home / "2/bin")], stdin=subprocess.PIPE):
        for build in "345":
            activate(versions, build)
    assert listing(versions) == ["1", "2", "4", "5", "current=5", "previous=4"]


def test_the_leftovers_of_a_killed_installation_are_deleted(versions: Versions) -> None:
    for name in (".partial/bin", ".unpack.old", ".unpack.running"):
        (versions.home / name).mkdir(parents=True)
    os.utime(versions.home / ".unpack.old", (0, 0))
    activate(versions, "1")
    assert listing(versions) == [".unpack.running", "1", "current=1"]


def test_a_service_uses_the_current_symlink_only_if_installed_from_the_current_version(versions: Versions) -> None:
    activate(versions, "1")
    activate(versions, "2")
    assert running_program("kairos", f"{versions.home}/2/bin/python") == (str(versions.program),)
    assert running_program("kairos", f"{versions.home}/1/bin/python") == (f"{versions.home}/1/bin/kairos",)


def test_an_archive_that_was_only_unpacked_uses_the_default_install_directory(versions: Versions) -> None:
    activate(versions, "1")
    assert (home_of(versions.home / "1"), home_of(unpacked(versions, "1"))) == (versions.home, DEFAULT_HOME)


@pytest.mark.parametrize("words", ["self activate", "self deactivate"])
def test_archive_commands_refuse_to_run_in_a_pip_installation(words: str) -> None:
    result = CliRunner().invoke(kairos, words.split())
    assert (result.exit_code, "installed with pip or uv" in result.output) == (1, True)
