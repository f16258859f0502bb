"""`kairos config` shows the effective settings with their files, and redacts secrets."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from kairos_app.cli.configuration.config import config
from kairos_core.crypto.token import format_token, new_token

TOKEN = format_token(new_token(lambda alphabet: alphabet[5]))
FIRST = f"""#cloud-config
p2p:
  network_token: {TOKEN}
  loglevel: WARN
k3s:
  args:
  - --disable=traefik
"""
SECOND = """c3os:
  role: worker
p2p: {loglevel: debug, vpn: {env: {ADDRESS: 10.1.0.5/24}, mtu: 1300}}
k3s:
  args: ["--token hush-hush-1 --debug", --agent-token, hush-hush-2, "--datastore-endpoint=mysql://me:hush-hush-3@h/db",
    "--vpn-auth='name=x,joinKey=hush-hush-4'"]
  env: {PASSWORD: hush-hush-5}
kubevip: {eip: 192.0.2.3, config: {bgpPeers: "192.0.2.1:65000:hush-hush-6:false", enableBGP: true}}
"""


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (tmp_path / "1.yaml").write_text(FIRST)
    (tmp_path / "2.yaml").write_text(SECOND)
    return tmp_path


def test_the_config_command_shows_the_file_and_line_of_each_setting(directory: Path) -> None:
    result = CliRunner().invoke(config, [str(directory), "--json"])
    shown = {
        each["setting"]: (each["value"], Path(each["file"]).name, each["line"]) for each in json.loads(result.stdout)
    }
    assert shown["p2p.network_token"] == ("***", "1.yaml", 3)
    assert shown["p2p.loglevel"] == ("debug", "2.yaml", 3)
    assert shown["p2p.role"] == ("worker", "2.yaml", 2)
    assert shown["p2p.vpn.mtu"] == (1300, "2.yaml", 3)
    assert shown["k3s.args[0]"] == ("--disable=traefik", "1.yaml", 7)
    assert shown["k3s.args[1]"] == ("--token *** --debug", "2.yaml", 5)
    assert shown["kubevip.config.enableBGP"][0] is True
    assert "k3s.enabled" not in shown


@pytest.mark.parametrize("value", ["", "{}"])
def test_the_config_command_shows_an_entry_that_has_only_a_name(directory: Path, value: str) -> None:
    (directory / "3.yaml").write_text(f"k3s:\n  registries:\n    mirrors:\n      docker.io: {value}\n")
    shown = json.loads(CliRunner().invoke(config, [str(directory), "--json"]).stdout)
    assert [(each["value"], each["line"]) for each in shown if "mirrors.docker.io" in each["setting"]] == [({}, 4)]


@pytest.mark.parametrize("options", [(), ("--json",), ("--all",), ("--all", "--json")])
def test_the_config_command_prints_no_secrets(directory: Path, options: tuple[str, ...]) -> None:
    result = CliRunner().invoke(config, [str(directory), *options])
    assert result.exit_code == 0
    assert "hush-hush" not in result.output
    assert TOKEN not in result.output
    assert ("k3s.enabled" in result.output) is ("--all" in options)


def test_config_escapes_control_characters_in_files_and_their_names(tmp_path: Path) -> None:
    file = tmp_path / "a\x1b[2J.yaml"
    file.write_text("p2p: {network_token: " + TOKEN + ', vpn: {env: {"a\\e[2J": b}}}\nkubevip: {image: "x\\e[2J"}\n')
    result = CliRunner().invoke(config, [str(file)])
    assert result.exit_code == 0
    assert result.output.replace("\n", "").isprintable()
