"""Creating and validating join tokens of the fake k0s, without starting a process."""

from __future__ import annotations

from pathlib import Path

import pytest

from kairos_testing.k0s.controller import inner_arguments, token_text
from kairos_testing.k0s.flags import parse
from kairos_testing.k0s.places import K0sPlaces, Refused
from kairos_testing.k0s.tokens import create_token, open_token


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A machine whose controller has started."""
    monkeypatch.setenv("KAIROS_STAND_IN_ROOT", str(tmp_path))
    monkeypatch.setattr("kairos_testing.k0s.tokens.create_secret", lambda places, token_id: None)
    for name, text in (
        ("etc/k0s/k0s.yaml", "spec: {api: {address: 10.1.0.7, port: 6444}}"),
        ("var/lib/k0s/pki/ca.crt", "PEM"),
        ("var/lib/k0s/run/stand-in/server/node-token", "K10f00d::server:password\n"),
    ):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


def _created(role: str, capsys: pytest.CaptureFixture[str]) -> str:
    assert create_token(parse("token", ["create", f"--role={role}"])) == 0
    return capsys.readouterr().out.strip()


def test_a_k0s_token_contains_a_server_address_a_ca_and_a_secret(
    root: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    token = open_token(_created("worker", capsys), "worker")
    assert (token.server, token.authority) == ("https://10.1.0.7:6444", "PEM")
    assert token.secret == "K10f00d::server:password"


def test_each_created_token_is_unique(root: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert _created("worker", capsys) != _created("worker", capsys)


def test_a_malformed_token_or_one_for_another_role_is_rejected(root: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(Refused, match="wrong token type kubelet-bootstrap"):
        open_token(_created("worker", capsys), "controller")
    with pytest.raises(Refused, match="failed to decode"):
        open_token("AAAA", "worker")


def test_token_create_fails_without_a_controller(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KAIROS_STAND_IN_ROOT", str(tmp_path))
    with pytest.raises(Refused, match="is the control plane initialized"):
        create_token(parse("token", ["create"]))


def test_a_token_is_read_from_an_argument_or_a_file_but_not_the_environment(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("K0S_TOKEN", "another")
    (root / "etc/k0s/token").write_text("a-token\n")
    places, file = K0sPlaces.of(parse("worker", [])), "--token-file=/etc/k0s/token"
    assert [token_text(parse("worker", argv), places) for argv in ([file], [])] == ["a-token", ""]
    with pytest.raises(Refused, match="one token argument"):
        token_text(parse("worker", [file, "another"]), places)


def test_node_name_address_and_labels_are_passed_to_the_internal_fake_k3s() -> None:
    options = parse("worker", ["--kubelet-extra-args=--hostname-override=a --node-ip=10.1.0.7", "--labels=b=c"])
    assert inner_arguments(options) == [
        "--node-name=a",
        "--node-ip=10.1.0.7",
        "--node-label=b=c",
        "--kubelet-arg=healthz-port=10248",
    ]
