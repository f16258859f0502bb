"""`kairos doctor` on machines with SELinux or nm-cloud-setup."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from kairos_engine_k3s.preflight import examine_host

from kairos_core import Severity


def write(root: Path, name: str, text: str = "") -> None:
    (root / name).parent.mkdir(parents=True, exist_ok=True)
    (root / name).write_text(text)


def test_doctor_accepts_permissive_selinux_and_a_disabled_nm_cloud_setup_service(tmp_path: Path) -> None:
    write(tmp_path, "sys/fs/selinux/enforce", "0")
    write(tmp_path, "usr/lib/systemd/system/nm-cloud-setup.service")
    assert not list(examine_host(tmp_path, None))


def test_doctor_checks_the_k3s_policy_and_label_if_selinux_is_enforcing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = str(tmp_path / "k3s")
    write(tmp_path, "k3s")
    write(tmp_path, "sys/fs/selinux/enforce", "1")
    (found,) = examine_host(tmp_path, program)
    assert "k3s-selinux" in found.remedy
    write(tmp_path, "usr/share/selinux/packages/k3s.pp")
    (found,) = examine_host(tmp_path, program)
    assert found.remedy.startswith(f"chcon -t container_runtime_exec_t {program};")
    monkeypatch.setattr(os, "getxattr", lambda *_: b"system_u:object_r:container_runtime_exec_t:s0\0")
    assert [found.verdict for found in examine_host(tmp_path, program)] == [Severity.OK]


def test_doctor_lists_the_enabled_nm_cloud_setup_units(tmp_path: Path) -> None:
    for name in ("NetworkManager.service.wants/nm-cloud-setup.service", "timers.target.wants/nm-cloud-setup.timer"):
        write(tmp_path, f"etc/systemd/system/{name}")
    (found,) = examine_host(tmp_path, None)
    assert found.remedy == "systemctl disable nm-cloud-setup.service nm-cloud-setup.timer; reboot"
