"""The cache of downloads survives failures, interruptions and concurrent runs."""

from __future__ import annotations

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from kairos_testing.kubernetes.cache import cache_directory, cached
from kairos_testing.kubernetes.conda import install_packages
from kairos_testing.kubernetes.system_packages import CONTAINERD, fetch_containerd
from kairos_testing.lab import LabError
from kairos_testing.releases import served


@pytest.fixture(autouse=True)
def cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    return tmp_path / "kairos"


def test_a_relative_cache_home_is_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", "relative")
    assert cache_directory() == Path.home() / ".cache/kairos"


def test_concurrent_runs_fill_a_cache_entry_only_once(cache: Path) -> None:
    filled, all_started = [], threading.Barrier(4)

    def fill(directory: Path) -> None:
        subprocess.run(["touch", directory / "file"], check=True)  # lets the other threads run
        filled.append(directory)

    def use(_: int) -> bool:
        all_started.wait()
        return (cached("entry", fill) / "file").exists()

    with ThreadPoolExecutor(4) as pool:
        assert all(pool.map(use, range(4)))
    assert filled == [cache / "entry"]


def test_a_cache_entry_left_by_a_killed_run_is_rebuilt(cache: Path) -> None:
    script = f"import os, {cached.__module__} as c; c.cached('entry', lambda d: ((d / 'half').touch(), os._exit(9)))"
    assert subprocess.run([sys.executable, "-c", script], check=False).returncode == 9
    assert (cache / "entry/half").exists()
    entry = cached("entry", lambda directory: (directory / "whole").touch())
    assert sorted(path.name for path in entry.iterdir()) == [".complete", "whole"]


def test_the_error_for_an_unwritable_cache_names_the_environment_variable(cache: Path) -> None:
    cache.touch()
    with pytest.raises(LabError, match="Set XDG_CACHE_HOME"):
        cached("entry", lambda directory: None)


def test_a_failed_download_gives_a_one_line_error_and_no_cache_entry(cache: Path) -> None:
    with served() as empty, pytest.raises(LabError, match=r"^cannot download from http://127\.0\.0\.1.*\Z"):
        cached("entry", lambda directory: install_packages(["runc"], directory / "conda", print, empty.url))
    assert empty.asked
    assert not (cache / "entry").exists()


@pytest.mark.parametrize(("version", "is_used"), [("v2.1.0", True), ("1.6.20~ds1", True), ("1.4.13", False)])
def test_the_hosts_containerd_is_used_if_it_is_new_enough(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: str, is_used: bool
) -> None:
    for name in CONTAINERD:
        (tmp_path / name).write_text(f"#!/bin/sh\necho containerd github.com/containerd/containerd {version} abc\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    if is_used:
        assert fetch_containerd() == tmp_path
    else:
        with pytest.raises(LabError, match="no usable containerd is on the PATH"):
            fetch_containerd()
