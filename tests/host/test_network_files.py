"""Applied settings and saved arguments have effect only in the network in which they were written."""

from __future__ import annotations

import json
import secrets
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from kairos_app.cli.agent.run_node import _enter_network
from kairos_app.cli.configuration.config import config
from kairos_app.install import network_files
from kairos_app.install.network_files import FILES, network_name, with_applied
from kairos_app.install.trial import Trial
from kairos_core import Identity
from kairos_core.agent.state_directory import StateDirectory
from kairos_core.config import parse_config
from kairos_core.crypto.token import Terms, format_token, new_token
from kairos_core.errors import StoreError
from kairos_core.host.files import APPLIED_SETTINGS
from kairos_core.registry.registry import load_plugins

PLUGINS = load_plugins()
OPERATOR = Identity(bytes(32)).peer_id
TOKEN = new_token(secrets.choice, operator=OPERATOR)
APPLIED = "p2p: {site: applied}\n"


def own(token=TOKEN, more: str = "") -> list[tuple[str, str]]:
    return [("own.yaml", f"p2p:\n  network_token: {format_token(token)}\n  {more}\n")]


HOME, AWAY = own(), own(new_token(secrets.choice))


def start(state: Path, documents: list[tuple[str, str]]) -> str | None:
    """Do what the agent does at its start, and return the site that it runs with."""
    before = with_applied(documents, state)
    parsed = parse_config(before, PLUGINS.sections())
    _enter_network(parsed, PLUGINS, state)
    assert with_applied(documents, state) == before, "commands agree with the agent, before and after its start"
    return parsed.p2p and parsed.p2p.site


@pytest.fixture
def state(tmp_path: Path) -> Path:
    start(tmp_path, HOME)
    for name in FILES:
        (tmp_path / name).write_text(APPLIED)
    return tmp_path


@pytest.mark.parametrize(
    "other",
    [AWAY, own(more="network_id: 007"), [("own.yaml", "k3s: {enabled: true}")]],
    ids=["token", "network id", "standalone"],
)
def test_the_files_are_set_aside_in_another_network_and_come_back(state: Path, other) -> None:
    assert not start(state, other)
    assert not any((state / name).exists() for name in FILES)
    assert start(state, HOME) == "applied"
    assert {(state / name).read_text() for name in FILES} == {APPLIED}


def test_each_network_keeps_its_own_settings(state: Path) -> None:
    start(state, AWAY)
    (state / APPLIED_SETTINGS).write_text("p2p: {site: away}")
    assert [start(state, each) for each in (HOME, AWAY, HOME)] == ["applied", "away", "applied"]


def test_a_rotated_secret_or_a_new_operator_key_is_the_same_network(state: Path) -> None:
    rotated = replace(TOKEN, kairos=Terms(version=2, operator=OPERATOR, secrets=(bytes(range(32)),)))
    assert start(state, own(rotated)) == "applied"
    assert start(state, own(more=f"operator: {Identity(bytes([1]) * 32).peer_id}")) == "applied"
    assert start(state, own(more="network_id: kairos")) == "applied"


def test_a_file_of_the_previous_version_belongs_to_the_network_in_which_that_ran(state: Path) -> None:
    (state / f"voter-{network_name(parse_config(HOME))}").touch()
    for documents, site in ((HOME, "applied"), (AWAY, None)):
        (state / "network").unlink()
        assert start(state, documents) == site
    assert start(state, HOME) == "applied"


def test_an_unconfirmed_change_is_undone_when_the_machine_changes_its_network(state: Path) -> None:
    Trial(state).begin([state / APPLIED_SETTINGS], {})
    (state / APPLIED_SETTINGS).write_text("p2p: {site: untested}")
    assert start(state, HOME) == "untested"
    assert not start(state, AWAY)
    assert not Trial(state).is_open
    assert start(state, HOME) == "applied"


@pytest.mark.parametrize(("then", "site"), [(HOME, "applied"), (AWAY, None)], ids=["returns", "stays away"])
def test_an_interrupted_change_of_network_loses_nothing(state: Path, monkeypatch, then, site) -> None:
    def fail(*_) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(network_files, "write_whole", fail)
        with pytest.raises(StoreError, match="No space left"):
            start(state, AWAY)
    assert start(state, then) == site
    assert start(state, HOME) == "applied"


def test_a_second_agent_does_not_move_the_files_of_the_running_one(state: Path) -> None:
    running = StateDirectory(state)
    with pytest.raises(StoreError, match="in use"):
        start(state, AWAY)
    running.release()
    assert (state / APPLIED_SETTINGS).exists()


@pytest.mark.parametrize(("documents", "is_shown"), [(HOME, True), (AWAY, False)], ids=["home", "away"])
def test_kairos_config_shows_only_the_settings_of_the_configured_network(state, monkeypatch, documents, is_shown):
    monkeypatch.setattr("kairos_app.cli.configuration.config.agent_documents", lambda: documents)
    shown = json.loads(CliRunner().invoke(config, ["--state", str(state), "--json"]).stdout)
    assert any(each["value"] == "applied" for each in shown) == is_shown
