"""The fake restic writes repositories that the real one accepts."""

import subprocess

import pytest

from kairos_testing.virtual.restic import Directory, back_up
from kairos_testing.virtual.restic_format import Repository, WrongPassword, create
from kairos_testing.volumes import fetch_restic

PASSWORD = "a password"


@pytest.fixture
def backend(tmp_path):
    backend = Directory(tmp_path / "repository")
    create(backend, PASSWORD)
    return backend


@pytest.mark.system
def test_restic_checks_and_restores_a_backup_of_the_fake(backend, tmp_path):
    volume = tmp_path / "volume"
    (volume / "below").mkdir(parents=True)
    for name in ("same", "below/changed", ".kairos-own"):
        (volume / name).write_text(f"first {name}")
    assert back_up(Repository(backend, PASSWORD), volume, [".kairos-*"])["files_changed"] == 2
    (volume / "below/changed").write_text("second")
    assert back_up(Repository(backend, PASSWORD), volume, [".kairos-*"])["files_changed"] == 1
    restic = [fetch_restic(), "--no-cache", "--no-lock", "-r", tmp_path / "repository"]
    for command in (["check", "--read-data"], ["restore", "latest:/data", "--target", tmp_path / "restored"]):
        subprocess.run([*restic, *command], env={"RESTIC_PASSWORD": PASSWORD}, check=True)
    restored = {each.name: each.read_text() for each in (tmp_path / "restored").rglob("*") if each.is_file()}
    assert restored == {"same": "first same", "changed": "second"}


@pytest.mark.system
def test_both_skip_a_snapshot_only_if_nothing_has_changed(backend, tmp_path):
    volume = tmp_path / "volume"
    volume.mkdir()
    real = Directory(tmp_path / "real")
    create(real, PASSWORD)
    restic = [fetch_restic(), "--no-cache", "--no-lock", "-r", tmp_path / "real", "backup", "--skip-if-unchanged", "."]
    for change, count in (("first", 1), ("", 1), ("second", 2)):
        if change:
            (volume / "file").write_text(change)
        back_up(Repository(backend, PASSWORD), volume, may_skip=True)
        subprocess.run(restic, env={"RESTIC_PASSWORD": PASSWORD}, cwd=volume, check=True)
        assert [len(each.list("snapshots")) for each in (backend, real)] == [count, count]


def test_a_wrong_password_opens_nothing(backend):
    with pytest.raises(WrongPassword):
        Repository(backend, "another")
