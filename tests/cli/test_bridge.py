"""`kairos bridge` accepts the files and flags of upstream Kairos and EdgeVPN."""

from __future__ import annotations

import base64
import os
import socket
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from kairos_app.cli import bridge as module
from kairos_app.cli.agent.run_node import Listening
from kairos_app.cli.bridges import local_agent, other_bridges
from kairos_core.config import Config
from kairos_core.crypto.token import format_token, new_token, parse_token
from kairos_core.errors import ConfigError
from kairos_core.net.vpn_settings import VpnSettings
from kairos_testing.ports import free_port

TOKEN = format_token(new_token(lambda alphabet: alphabet[6]))


class Run:
    """Replaces `run_node`, and records its arguments."""

    config: Config
    state: Path
    listening: Listening

    def __call__(self, config: Config, _plugins: object, state: Path, kind: str, listening: Listening) -> None:
        assert kind == "operator"
        self.config, self.state, self.listening = config, state, listening


@pytest.fixture(autouse=True)
def no_local_agent(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(local_agent, "AGENT_SOCKET", tmp_path / "agent.sock")
    monkeypatch.setattr(local_agent, "AGENT_IDENTITY", tmp_path / "identity")
    monkeypatch.setattr(other_bridges, "DEFAULT_PORTS", [free_port()])
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name in ("SUDO_UID", "SUDO_USER"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Run:
    found = Run()
    monkeypatch.setattr(module, "run_node", found)
    return found


def bridge(directory: Path, *options: str, **environment: str) -> Result:
    result = CliRunner().invoke(module.bridge, [*options, "--run-dir", str(directory)], env=environment)
    assert result.exception is None, result.output + repr(result.exception)
    return result


@pytest.mark.parametrize(
    "text",
    [
        base64.b64decode(TOKEN).decode(),
        f"# a comment\n{base64.b64decode(TOKEN).decode()}",
        f"```yaml\n{base64.b64decode(TOKEN).decode()}```\n",
        f"Here it is:\n~~~\n{base64.b64decode(TOKEN).decode()}~~~\nThanks\n",
        base64.b64decode(TOKEN).decode().replace("  ", "\t"),
        base64.b64decode(TOKEN).decode().replace(": ", ":\t"),
        base64.b64decode(TOKEN).decode().replace(" ", "\u00a0"),
        base64.b64decode(TOKEN).decode().replace("\n", "\r\n"),
        "    " + base64.b64decode(TOKEN).decode().replace("\n", "\n    "),
        f"```text\n{TOKEN}\n```\n",
        f"{TOKEN}\n",
        f"{TOKEN[:100]}\n{TOKEN[100:]}",
        f"p2p:\n  network_token: {TOKEN}\n",
    ],
)
def test_kairos_bridge_accepts_a_token_file_in_every_supported_format(tmp_path: Path, run: Run, text: str) -> None:
    file = tmp_path / "token"
    file.write_text(text)
    for options, environment in (((f"--config={file}",), {}), ((), {"EDGEVPNCONFIG": str(file)})):
        bridge(tmp_path, *options, **environment)
        assert run.config.p2p is not None
        assert parse_token(run.config.p2p.network_token.get_secret_value()) == parse_token(TOKEN)


def test_the_error_for_a_damaged_token_names_the_file(tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text("otp:\n  dht:\n    interval: 9000\n")
    result = CliRunner().invoke(module.bridge, ["--config", str(file)])
    assert isinstance(result.exception, ConfigError)
    assert "token, line 1: p2p.network_token: the network token is incomplete" in str(result.exception)


def test_a_configuration_without_a_token_is_an_error(tmp_path: Path) -> None:
    file = tmp_path / "alone.yaml"
    file.write_text("k3s: {enabled: true}\n")
    result = CliRunner().invoke(module.bridge, ["--config", str(file), "--run-dir", str(tmp_path)])
    assert "there is no network token in" in str(result.exception)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (["--address", "10.1.0.9/24"], {"env": {"ADDRESS": "10.1.0.9/24", "DHCP": "false"}}),
        (["--address", "10.1.0.9/24", "--dhcp"], {"env": {"ADDRESS": "10.1.0.9/24", "DHCP": "true"}}),
        (["--dhcp"], {"env": {}}),
        (["--mtu", "1400"], {"mtu": 1400}),
        (["--mtu", "1200"], {"mtu": 1280}),
        (["--interface=vpn7"], {"interface": "vpn7"}),
    ],
)
def test_bridge_flags_set_the_vpn_settings(
    tmp_path: Path, run: Run, options: list[str], expected: dict[str, Any]
) -> None:
    bridge(tmp_path, *options, KAIROS_TOKEN=TOKEN)
    settings = run.config.settings["p2p.vpn"]
    assert {name: getattr(settings, name) for name in expected} == expected


def test_the_dht_flag_accepts_boolean_values_in_golang_syntax(tmp_path: Path, run: Run) -> None:
    for options, expected in ((["--dht=false"], True), (["--dht"], False), ([], False)):
        bridge(tmp_path, *options, KAIROS_TOKEN=TOKEN)
        assert run.config.p2p is not None
        assert run.config.p2p.disable_dht is expected


def test_kairos_bridge_keeps_its_identity_only_with_the_lease_dir_option(tmp_path: Path, run: Run) -> None:
    bridge(tmp_path, KAIROS_TOKEN=TOKEN)
    assert not run.state.exists()
    bridge(tmp_path, "--lease-dir", str(tmp_path / "leases"), KAIROS_TOKEN=TOKEN)
    assert run.state == tmp_path / "leases" / "bridge"


def test_unsupported_edgevpn_flags_are_ignored_with_a_warning(tmp_path: Path, run: Run) -> None:
    options = [
        "--timeout",
        "15s",
        "--natmap",
        "--holepunch=false",
        "--max-connections=9",
        "--mtu",
        "1300",
        "--timeout=3s",
    ]
    result = bridge(tmp_path, *options, KAIROS_TOKEN=TOKEN)
    expected = "Warning: ignoring these EdgeVPN flags: --timeout, --natmap, --holepunch, --max-connections\n"
    assert result.output == expected
    assert run.config.settings["p2p.vpn"].mtu == 1300


def test_flags_and_listen_addresses_in_golang_syntax_are_accepted(tmp_path: Path, run: Run) -> None:
    (tmp_path / "token").write_text(TOKEN)
    api = f":{free_port()}"
    result = bridge(tmp_path, "-config", str(tmp_path / "token"), "-mtu=1300", "-concurrency", "4", "-api", api)
    assert result.output == "Warning: ignoring these EdgeVPN flags: --concurrency\n"
    assert (run.config.settings["p2p.vpn"].mtu, str(run.listening.tcp)) == (1300, f"0.0.0.0{api}")


@pytest.mark.parametrize("words", [["--tokne", "x"], ["x"], ["-x"]])
def test_an_unknown_flag_or_argument_is_a_usage_error(words: list[str]) -> None:
    assert CliRunner().invoke(module.bridge, words).exit_code == 2


def test_the_edgevpn_dht_variable_disables_the_dht_of_kairos_bridge(tmp_path: Path, run: Run) -> None:
    bridge(tmp_path, EDGEVPNTOKEN=TOKEN, EDGEVPNDHT="false")
    assert run.config.p2p is not None
    assert run.config.p2p.disable_dht


def test_kairos_bridge_does_not_reuse_the_name_or_ports_of_a_stopped_agent(tmp_path: Path, run: Run) -> None:
    (tmp_path / "identity").touch()
    file = tmp_path / "node.yaml"
    file.write_text(f"hostname: edge\np2p: {{network_token: {TOKEN}, transport: {{port: 7373}}, vpn: {{port: 7400}}}}")
    bridge(tmp_path, "--config", str(file))
    assert str(run.config.hostname).startswith("bridge-")
    assert run.config.settings["p2p.transport"].port == run.config.settings["p2p.vpn"].port == 0


def test_a_bridge_without_root_runs_only_the_jobs_that_need_no_root(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "needs_root", lambda _: True)
    bridge(tmp_path, "--token", TOKEN)
    assert run.config.p2p.plugins.jobs == (
        "apps",
        "fleet",
        "fleet-restore",
        "images",
        "machine-health",
        "monitoring",
        "notify",
        "volumes",
    )


def test_a_bridge_remembers_its_configuration_file_unless_a_flag_selects_the_cluster(run: Run, tmp_path: Path) -> None:
    """The dashboard deploys new machines with this file."""
    (file := tmp_path / "kairos.yaml").write_text(f"p2p:\n  network_token: {TOKEN}\n")
    bridge(tmp_path, "--config", str(file))
    assert run.config.paths == (str(file),)
    bridge(tmp_path, "--config", str(file), "--network-id", "other")
    assert run.config.paths == ()


def test_a_bridge_without_a_token_reads_the_file_of_kairos_deploy(run: Run, tmp_path: Path) -> None:
    assert "needs the network token" in str(CliRunner().invoke(module.bridge).exception)
    (file := tmp_path / "kairos/kairos.yaml").parent.mkdir()
    file.write_text(f"p2p:\n  network_token: {TOKEN}\n")
    assert f"Using {file}\n" in bridge(tmp_path).output
    assert run.config.paths == (str(file),)
    bridge(tmp_path, KAIROS_TOKEN=TOKEN)
    assert run.config.paths == ()


def test_a_bridge_takes_the_next_port_if_the_default_port_is_in_use(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        free = free_port()
        monkeypatch.setattr(other_bridges, "DEFAULT_PORTS", [taken.getsockname()[1], free])
        assert f"serves its API on 127.0.0.1:{free}" in bridge(tmp_path, KAIROS_TOKEN=TOKEN).output
    assert str(run.listening.tcp) == f"127.0.0.1:{free}"


@pytest.mark.parametrize(("directory", "flag"), [("kairos", "--run-dir"), ("second", "--api")])
def test_a_bridge_that_conflicts_with_another_does_not_join_and_says_how_to_stop_the_other(
    run: Run, tmp_path: Path, directory: str, flag: str
) -> None:
    (tmp_path / "kairos").mkdir()
    with (
        socket.create_server(str(tmp_path / "kairos/api.sock"), family=socket.AF_UNIX),
        socket.create_server(("127.0.0.1", 0)) as taken,
    ):
        options = [f"--run-dir={tmp_path / directory}", f"--api=127.0.0.1:{taken.getsockname()[1]}"]
        error = str(CliRunner().invoke(module.bridge, options, env={"KAIROS_TOKEN": TOKEN}).exception)
    assert f"with {flag}" in error
    assert error.endswith(f"kill {os.getpid()}")
    assert not hasattr(run, "config")


def test_a_bridge_takes_any_vpn_port_if_the_port_of_the_nodes_is_in_use(run: Run, tmp_path: Path) -> None:
    file = tmp_path / "kairos.yaml"
    port = free_port(socket.SOCK_DGRAM)
    with socket.socket(type=socket.SOCK_DGRAM) as taken:
        taken.bind(("127.0.0.1", port))
        file.write_text(f"p2p:\n  network_token: {TOKEN}\n  vpn: {{port: {port}, mtu: 1300}}\n")
        bridge(tmp_path, "--config", str(file))
        assert run.config.settings["p2p.vpn"] == VpnSettings(mtu=1300)
    bridge(tmp_path, "--config", str(file))
    assert run.config.settings["p2p.vpn"] == VpnSettings(mtu=1300, port=port)
