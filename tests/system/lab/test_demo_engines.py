"""The demo chooses a real Kubernetes where one can run, and otherwise gives the reason."""

from __future__ import annotations

import os
import platform
from collections.abc import Iterator
from pathlib import Path

import pytest
from kairos_engine_k3s.release import assets_of

from kairos_testing.demo import DemoEngine, choose_engine
from kairos_testing.demo.engines import check_memory, installed_engine
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.kubernetes.system_packages import APPLETS
from kairos_testing.lab import LabError
from kairos_testing.releases import Releases, served

pytestmark = pytest.mark.system
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="a real Kubernetes needs root")

VERSION = "v1.34.1+k3s1"
K3S = f"#!/bin/sh\necho k3s version {VERSION}\n"


@pytest.fixture(autouse=True)
def programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Give the test an empty cache, and a PATH with a busybox, so that it downloads none."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/sbin:/usr/bin:/sbin:/bin")
    (tmp_path / "busybox").write_text(f"#!/bin/sh\necho {' '.join(APPLETS)}\n")
    (tmp_path / "busybox").chmod(0o755)
    return tmp_path


@pytest.fixture
def releases(monkeypatch: pytest.MonkeyPatch) -> Iterator[Releases]:
    with served() as releases:
        monkeypatch.setenv("KAIROS_K3S_URL", releases.url)
        monkeypatch.setenv("KAIROS_K3S_CHANNEL_URL", f"{releases.url}/channels")
        releases.files["/channels/stable"] = VERSION.encode()
        yield releases


def choose(name: str, workers: int = 0) -> tuple[DemoEngine, list[str]]:
    reasons: list[str] = []
    return choose_engine(name, 1, workers, lambda done, total: None, reasons.append), reasons


@needs_root
def test_k3s_is_downloaded_once_after_a_failed_attempt(releases: Releases) -> None:
    with pytest.raises(LabError, match=r"^cannot run --engine k3s: .*404"):
        choose("k3s")
    assets = assets_of(platform.machine())
    releases.add(VERSION, assets.program, K3S.encode(), assets.sums)
    assert [choose("k3s")[0].title for _ in range(2)] == [f"k3s {VERSION}"] * 2
    assert len(releases.asked_for(f"/{assets.program}")) == 1


@needs_root
def test_automatic_engine_selection_prefers_an_installed_k3s(programs: Path) -> None:
    (programs / "k3s").write_text(K3S)
    (programs / "k3s").chmod(0o755)
    engine, reasons = choose("auto")
    assert (engine.name, engine.is_real, reasons) == ("k3s", True, [])


def test_a_fake_k3s_on_the_path_does_not_count_as_real(programs: Path) -> None:
    install_fake_k3s(programs)
    assert not installed_engine().is_real


@needs_root
def test_automatic_engine_selection_uses_the_fake_if_memory_is_low() -> None:
    engine, [reason] = choose("auto", workers=1_000_000)
    assert not engine.is_real
    assert "MiB of memory" in reason
    with pytest.raises(LabError, match="cannot run --engine kubeadm: the nodes need"):
        choose("kubeadm", workers=1_000_000)


def test_the_memory_check_respects_a_container_limit(tmp_path: Path) -> None:
    limit = tmp_path / "sys/fs/cgroup/memory.max"
    limit.parent.mkdir(parents=True)
    (tmp_path / "proc").mkdir()
    (tmp_path / "proc/meminfo").write_text("MemTotal: 9000000 kB\nMemAvailable:    8000000 kB\n")
    limit.write_text("max\n")
    check_memory(1, 2, tmp_path)
    limit.write_text(f"{1 << 30}\n")
    with pytest.raises(LabError, match="need 1500 MiB of memory, and 1024 MiB are available"):
        check_memory(1, 2, tmp_path)
