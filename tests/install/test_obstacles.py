"""`kairos install` warns of the doctor's findings that can keep a cluster from forming."""

from pathlib import Path

import pytest

from kairos_app.install import obstacles
from kairos_app.install.obstacles import find_obstacles, obstacles_among
from kairos_core.model import Finding, Severity
from kairos_testing.agents import Network

P2P = f"p2p:\n  network_token: {Network.new(3).token}\n"


@pytest.fixture(autouse=True)
def without_k3s(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kairos_engine_k3s.engine.find_program", lambda root: None)


def codes(text: str, state: Path) -> set[str]:
    return {each.code for each in find_obstacles([("kairos.yaml", text)], state)}


@pytest.mark.parametrize(
    ("more", "expected"),
    [
        ("", {"k3s-missing"}),
        ("  role: none\n", set()),
        ("k3s: {install: {channel: stable}}", set()),
        ("k3s: {install: {version: v1.36.3+k3s1}}", set()),
        ("k3s: {install: {source: DIR/full}}", set()),
        ("k3s: {install: {source: DIR/full/k3s}}", set()),
        ("k3s: {install: {source: DIR/empty}}", {"k3s-source-empty"}),
        ("k3s: {install: {source: DIR/empty, channel: stable}}", set()),
        ("k3s: {install: {source: DIR/absent, channel: stable}}", {"k3s-source-empty"}),
        ("k3s: {args: ['--cluster-cidr=10.42.0.0/16,fd42::/56']}", {"k3s-missing", "k3s-families-differ"}),
    ],
)
def test_k3s_is_reported_only_if_it_cannot_start(tmp_path: Path, more: str, expected: set[str]) -> None:
    (tmp_path / "empty").mkdir()
    (tmp_path / "full").mkdir()
    (tmp_path / "full/k3s").touch()
    found = codes(P2P + more.replace("DIR", str(tmp_path)), tmp_path / "state")
    assert {code for code in found if code.startswith("k3s-")} == expected
    assert "check-failed" not in found


def test_a_file_without_a_source_of_k3s_has_no_obstacle(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("KAIROS_PUBLIC_K3S")  # the checks download nothing
    assert "k3s-missing" not in codes(P2P, tmp_path)


@pytest.mark.parametrize(
    ("verdict", "code", "is_shown"),
    [
        (Severity.WRONG, "firewall-blocks", True),
        (Severity.WRONG, "of-a-new-plugin", True),
        (Severity.NOTE, "selinux-policy-missing", True),
        (Severity.NOTE, "vpn-firewall-not-loaded", False),
        (Severity.WRONG, "nft-missing", False),
        (Severity.OK, "", False),
    ],
)
def test_what_the_start_solves_is_left_out(verdict: Severity, code: str, is_shown: bool) -> None:
    assert bool(list(obstacles_among([Finding("check", verdict, "message", code=code)]))) is is_shown


def test_a_check_that_crashes_loses_no_earlier_finding(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def examine(*_: object) -> object:
        yield Finding("LAN", Severity.WRONG, "no LAN interface has an address", code="no-lan")
        raise RuntimeError

    monkeypatch.setattr(obstacles, "examine_requirements", examine)
    assert codes(P2P, tmp_path) == {"no-lan", "check-failed"}
