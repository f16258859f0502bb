from __future__ import annotations

import json
from pathlib import Path

import pytest

from kairos_testing.k0s.flags import K0sUsageError, parse
from kairos_testing.k0s.members import etcd
from kairos_testing.k0s.places import Refused

ETCD = "spec: {storage: {type: etcd, etcd: {peerAddress: 10.1.0.1}}}\n"


@pytest.fixture
def removed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Fake a controller with two etcd members, and return the list of removed members."""
    noted: list[str] = []

    def members(_: object, method: str = "GET", body: dict[str, str] | None = None) -> dict[str, str]:
        noted.extend([body["name"]] if body else [])
        return {"a": "https://10.1.0.1:6443", "b": "https://[fd00::2]:6443"}

    monkeypatch.setattr("kairos_testing.k0s.members._members", members)
    monkeypatch.setenv("KAIROS_STAND_IN_ROOT", str(tmp_path))
    (tmp_path / "etc/k0s").mkdir(parents=True)
    (tmp_path / "etc/k0s/k0s.yaml").write_text(ETCD)
    return noted


def test_etcd_members_are_listed_with_their_peer_urls(removed: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert etcd(parse("etcd", ["member-list"])) == 0
    listed = {"members": {"a": "https://10.1.0.1:2380", "b": "https://[fd00::2]:2380"}}
    assert json.loads(capsys.readouterr().out) == listed


@pytest.mark.parametrize(("argv", "name"), [(["--peer-address=fd00::2"], "b"), ([], "a")])
def test_etcd_leave_removes_the_given_address_or_by_default_the_local_member(
    argv: list[str], name: str, removed: list[str]
) -> None:
    assert etcd(parse("etcd", ["leave", *argv])) == 0
    assert removed == [name]


def test_etcd_leave_rejects_an_unknown_address(removed: list[str]) -> None:
    with pytest.raises(Refused, match=r"peer not found: https://10\.1\.0\.9:2380"):
        etcd(parse("etcd", ["leave", "--peer-address=10.1.0.9"]))
    assert removed == []


def test_member_list_fails_if_the_storage_is_not_etcd(removed: list[str], tmp_path: Path) -> None:
    (tmp_path / "etc/k0s/k0s.yaml").write_text("spec: {storage: {type: kine}}\n")
    with pytest.raises(Refused, match="wrong storage type: kine"):
        etcd(parse("etcd", ["member-list"]))


@pytest.mark.parametrize("argv", [["list"], [], ["leave", "10.1.0.1"], ["member-list", "--peer-address=10.1.0.1"]])
def test_unknown_etcd_commands_are_rejected(argv: list[str], removed: list[str]) -> None:
    with pytest.raises(K0sUsageError):
        etcd(parse("etcd", argv))


def test_member_list_fails_without_a_controller(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KAIROS_STAND_IN_ROOT", str(tmp_path))
    with pytest.raises(Refused, match="no such file"):
        etcd(parse("etcd", ["member-list"]))
