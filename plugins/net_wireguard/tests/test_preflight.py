"""The preflight checks of `kairos doctor` for kernel WireGuard."""

from __future__ import annotations

import platform
from pathlib import Path

import pytest
from kairos_net_wireguard.preflight import examine

from kairos_core import Severity, VpnSettings


def verdicts(root: Path, settings: VpnSettings | None = None) -> dict[str, Severity]:
    return {finding.check: finding.verdict for finding in examine(settings or VpnSettings(), root)}


@pytest.mark.parametrize(
    ("files", "verdict"),
    [
        ({"modules.builtin": "kernel/fs/ext4.ko", "modules.dep": "kernel/drivers/net/wireguard/wireguard.ko.xz: a.ko"},
         Severity.OK),
        ({"modules.builtin": "kernel/drivers/net/wireguard/wireguard.ko"}, Severity.OK),
        ({"modules.builtin": "kernel/fs/ext4.ko", "modules.dep": "kernel/a.ko: kernel/b.ko"}, Severity.WRONG),
        ({}, Severity.NOTE),
    ],
)  # fmt: skip
def test_the_kernel_module_is_detected_without_loading_it(
    tmp_path: Path, files: dict[str, str], verdict: Severity
) -> None:
    directory = tmp_path / "lib/modules" / platform.release()
    directory.mkdir(parents=True)
    for name, text in files.items():
        (directory / name).write_text(text)
    assert verdicts(tmp_path)["WireGuard"] is verdict


@pytest.mark.parametrize(("rights", "verdict"), [("000001ffffffffff", Severity.OK), ("0", Severity.WRONG)])
def test_missing_cap_net_admin_fails_preflight(tmp_path: Path, rights: str, verdict: Severity) -> None:
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/status").write_text(f"Name:\tkairos\nCapEff:\t{rights}\n")
    assert verdicts(tmp_path)["CAP_NET_ADMIN"] is verdict


def test_preflight_checks_nothing_when_the_vpn_is_disabled(tmp_path: Path) -> None:
    assert verdicts(tmp_path, VpnSettings(create=False)) == {}


def test_preflight_checks_the_configured_port_unless_the_interface_already_exists(tmp_path: Path) -> None:
    settings = VpnSettings(port=51820)
    assert verdicts(tmp_path, settings)["VPN port"] is Severity.OK
    (tmp_path / "sys/class/net/kairos0").mkdir(parents=True)
    assert "VPN port" not in verdicts(tmp_path, settings)
