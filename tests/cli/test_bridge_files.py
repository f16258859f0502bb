"""The directory in which a bridge keeps large files."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from kairos_app.cli.bridges.bridge_files import files_directory
from kairos_sdk.blobs.store import Blob, BlobStore


@pytest.fixture(autouse=True)
def cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.delenv("SUDO_UID", raising=False)
    return tmp_path / "kairos/bridges"


def test_a_bridge_deletes_the_files_of_crashed_bridges_but_not_those_of_running_ones(cache):
    (cache / "crashed/images").mkdir(parents=True)
    (cache / "crashed/alive.lock").touch()
    with files_directory() as first:
        (first / "layer").touch()
        with files_directory() as second:
            assert {each for each in cache.iterdir() if each.is_dir()} == {first, second}
        assert (first / "layer").exists()
    assert not any(each.is_dir() for each in cache.iterdir())


@pytest.mark.parametrize("is_relative", [False, True])
def test_a_bridge_starts_without_a_cache(cache, capsys, monkeypatch, is_relative):
    cache.parent.touch()
    if is_relative:
        monkeypatch.setenv("XDG_CACHE_HOME", "~unknown/.cache")
    with files_directory() as directory:
        assert directory is None
    assert "uploads stay in memory" in capsys.readouterr().err


def test_a_laptop_with_little_free_space_takes_an_upload_that_a_node_refuses(tmp_path, monkeypatch):
    usage = shutil.disk_usage(tmp_path)._replace(total=500 * 10**9, free=2 * 10**9)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    image = Blob("0" * 64, 10**9)
    assert BlobStore(tmp_path, 10**10).shortage(image)
    assert not BlobStore(tmp_path, 10**10, is_bridge=True).shortage(image)
    assert BlobStore(tmp_path, 10**10, is_bridge=True).shortage(Blob("0" * 64, 2 * 10**9))
