"""`kairos doctor NODE` and `--all`: the core prints what a plugin has fetched."""

from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from kairos_app.cli import kairos
from kairos_app.cli.plugins import plugin_commands

HEALTHY = {"check": "disk", "verdict": "ok", "message": "has room", "remedy": ""}
HOSTILE = {"check": "disk", "verdict": "wrong", "message": "\x1b[2Jfull\nnode-3: ok", "remedy": "free some"}


def test_without_a_plugin_the_command_names_the_plugin_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plugin_commands, "find_extensions", lambda _: [])
    result = CliRunner().invoke(kairos, ["doctor", "node-1"])
    assert (result.exit_code, "kairos plugins install --official fleet" in result.output) == (1, True)


def test_doctor_for_all_nodes_shows_only_problems_and_escapes_control_characters(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    found = {"node-1": [HEALTHY], "node-2": [HEALTHY, HOSTILE]}
    extension = SimpleNamespace(check_machines=lambda *_: found, check_cluster=lambda *_: ())
    monkeypatch.setattr(plugin_commands, "find_extensions", lambda _: [extension])
    result = CliRunner().invoke(kairos, ["doctor", "--all", "--api", f"unix://{tmp_path}/no-agent"])
    lines = ["node-1: ok", "node-2:", r"  WRONG  disk: \x1b[2Jfull\nnode-3: ok", "         -> free some"]
    assert (result.exit_code, result.output.splitlines()) == (1, lines)


def test_doctor_rejects_a_node_name_together_with_the_all_option() -> None:
    assert CliRunner().invoke(kairos, ["doctor", "node-1", "--all"]).exit_code == 2
