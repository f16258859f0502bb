"""The VPN's preflight checks."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest
from kairos_net_vpn.preflight import examine

from kairos_core import Severity, VpnSettings
from kairos_sdk.overlay.lan import Lan
from kairos_testing.ports import free_port

LAN = Lan(("192.168.1.7",), 1500)


def root_of(directory: Path, capabilities: int = 1 << 12, *, device: bool = True) -> Path:
    (directory / "dev/net").mkdir(parents=True)
    if device:
        (directory / "dev/net/tun").symlink_to("/dev/null")
    (directory / "proc/self").mkdir(parents=True)
    (directory / "proc/self/status").write_text(f"Name:\tx\nCapEff:\t{capabilities:016x}\n")
    return directory


def wrong(root: Path, lan: Lan = LAN, settings: VpnSettings | None = None) -> set[str]:
    findings = examine(settings or VpnSettings(), lan, root)
    return {each.check for each in findings if each.verdict is Severity.WRONG}


def test_preflight_passes_when_all_requirements_are_met(tmp_path: Path) -> None:
    assert wrong(root_of(tmp_path)) == set()


@pytest.mark.parametrize("device", ["missing", "a file"])
def test_a_missing_tun_device_fails_preflight(tmp_path: Path, device: str) -> None:
    root = root_of(tmp_path, device=False)
    if device == "a file":
        (root / "dev/net/tun").write_text("")
    assert wrong(root) == {"tunnel device"}


def test_missing_cap_net_admin_fails_preflight(tmp_path: Path) -> None:
    assert wrong(root_of(tmp_path, capabilities=0xFFF)) == {"CAP_NET_ADMIN"}


@pytest.mark.parametrize(("mtu", "found"), [(1359, {"MTU"}), (1360, set()), (9000, set())])
def test_a_lan_mtu_below_1360_fails_preflight(tmp_path: Path, mtu: int, found: set[str]) -> None:
    assert wrong(root_of(tmp_path), Lan(("192.168.1.7",), mtu)) == found


def test_preflight_checks_nothing_when_the_vpn_is_disabled(tmp_path: Path) -> None:
    assert wrong(tmp_path, settings=VpnSettings(create=False)) == set()


def test_a_configured_port_that_another_process_holds_fails_preflight() -> None:
    number = free_port(socket.SOCK_DGRAM)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as held:
        held.bind(("127.0.0.1", number))
        assert wrong(Path("/"), settings=VpnSettings(port=number)) >= {"VPN port"}
    assert "VPN port" not in wrong(Path("/"), settings=VpnSettings(port=number))
