"""The sysctls for forwarding packets, in a fake /proc/sys."""

from __future__ import annotations

from ipaddress import IPv4Network
from pathlib import Path

import pytest
from kairos_net_wireguard.host import ensure_forwarding, has_ipv6, loosen_reverse_path

ROUTES = (IPv4Network("192.168.5.0/24"),)


def write(file: Path, text: str) -> Path:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    return file


@pytest.mark.parametrize(
    ("everywhere", "own", "after"), [(0, 0, "0"), (1, 0, "2"), (0, 1, "2"), (2, 1, "1"), (1, 2, "2")]
)
def test_a_strict_reverse_path_filter_is_changed_to_loose(
    tmp_path: Path, everywhere: int, own: int, after: str
) -> None:
    write(tmp_path / "all/rp_filter", f"{everywhere}\n")
    file = write(tmp_path / "lo/rp_filter", str(own))
    assert loosen_reverse_path("lo", tmp_path) == ""
    assert file.read_text() == after


def test_an_interface_whose_reverse_path_filter_cannot_be_changed_is_reported(tmp_path: Path) -> None:
    write(tmp_path / "all/rp_filter", "1")
    assert loosen_reverse_path("lo", tmp_path) == "lo"


def test_ip_forwarding_is_enabled_only_if_configured(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    switch = write(tmp_path / "net/ipv4/ip_forward", "0\n")
    ensure_forwarding((), enable=False, settings=tmp_path)
    assert not caplog.records
    ensure_forwarding(ROUTES, enable=False, settings=tmp_path)
    assert "sysctl -w net.ipv4.ip_forward=1" in caplog.text
    assert switch.read_text() == "0\n"
    ensure_forwarding(ROUTES, enable=True, settings=tmp_path)
    assert switch.read_text() == "1"
    assert len(caplog.records) == 1


def test_ipv6_is_available_unless_the_kernel_lacks_or_disables_it(tmp_path: Path) -> None:
    assert not has_ipv6(tmp_path)
    switch = write(tmp_path / "proc/sys/net/ipv6/conf/default/disable_ipv6", "0\n")
    assert has_ipv6(tmp_path)
    switch.write_text("1\n")
    assert not has_ipv6(tmp_path)
