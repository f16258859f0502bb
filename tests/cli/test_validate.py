"""`kairos validate` and `kairos schema`, with the plugins that are installed."""

import json
from importlib.metadata import entry_points
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from kairos_app.cli import kairos
from kairos_app.cli.configuration.validate import schema, validate
from kairos_core.crypto.token import format_token, new_token
from kairos_core.registry import registry

TOKEN = format_token(new_token(lambda alphabet: alphabet[0]))


def run(*arguments: str) -> Result:
    return CliRunner().invoke(validate, arguments)


@pytest.fixture
def good(tmp_path: Path) -> Path:
    """A valid file with one deprecated setting name."""
    file = tmp_path / "good.yaml"
    file.write_text(f"#cloud-config\np2p:\n  network_token: {TOKEN}\n  ha: {{master_nodes: 2}}\n")
    return file


@pytest.fixture
def bad(tmp_path: Path) -> Path:
    """A file with two errors."""
    file = tmp_path / "bad.yaml"
    file.write_text("p2p:\n  peer: 1\n  minimum_nodes: x\n")
    return file


def test_a_valid_file_passes_and_its_warnings_go_to_standard_error(good: Path) -> None:
    result = run(str(good))
    assert (result.exit_code, result.stdout) == (0, "valid\n")
    assert result.stderr == f"Warning: {good}, line 4: p2p.ha is deprecated; use p2p.auto.ha.\n"


def test_each_error_is_one_line_on_standard_error_and_the_exit_code_is_1(good: Path, bad: Path) -> None:
    result = run(str(good), str(bad))
    assert (result.exit_code, result.stdout) == (1, "")
    assert result.stderr == (
        f"Error: {bad}, line 2: p2p.peer is an unknown key; did you mean peers?\n"
        f"Error: {bad}, line 3: p2p.minimum_nodes: 'x' is text, expected a whole number.\n"
    )


def test_validate_reads_the_files_in_a_directory(good: Path) -> None:
    assert run(str(good.parent)).stdout == "valid\n"


def test_json_output_has_the_same_errors_and_warnings(good: Path, bad: Path) -> None:
    right, wrong = run("--json", str(good)), run("--json", str(good), str(bad))
    assert (right.exit_code, wrong.exit_code) == (0, 1)
    assert json.loads(right.stdout)["valid"] is True
    assert len(json.loads(right.stdout)["warnings"]) == 1
    found = json.loads(wrong.stdout)
    assert (found["valid"], found["files"], len(found["errors"])) == (False, [str(good), str(bad)], 2)


def test_a_missing_file_is_an_error(tmp_path: Path) -> None:
    result = run(str(tmp_path / "missing.yaml"))
    assert result.exit_code == 1
    assert "cannot be read: No such file or directory" in result.stderr


def test_the_schema_is_printed_as_json_with_the_sections_of_installed_plugins() -> None:
    from kairos_core.registry.registry import load_plugins

    result = CliRunner().invoke(schema)
    assert result.exit_code == 0
    printed = json.loads(result.stdout)
    for section in load_plugins().sections():
        node = printed
        for key in section.split("."):
            node = node["properties"][key]


@pytest.mark.parametrize(
    "appended",
    [
        "  dns: true",
        "  dns: yes",
        "  site: a\n  site: 'a'",
        "k3s: {enabled: true, args: [-v]}\nk3s: {args: [-v], enabled: on}",
    ],
)
def test_a_script_may_append_a_key_again_with_the_same_value(tmp_path: Path, appended: str) -> None:
    file = tmp_path / "kairos.yaml"
    file.write_text(f"{CliRunner().invoke(kairos, ['create-config']).stdout}{appended}\n")
    result = run(str(file))
    assert (result.exit_code, result.output) == (0, "valid\n")


def choosing(directory: Path, plugins: str, more: str = "") -> str:
    file = directory / "kairos.yaml"
    file.write_text(f"p2p:\n  network_token: {TOKEN}\n  plugins: {{{plugins}}}\n{more}")
    return str(file)


def test_every_name_that_the_agent_refuses_is_an_error_with_its_line(tmp_path: Path) -> None:
    choice = "discovery: [mdsn, dht, owl], transport: quic, store: etcd, networks: [vnp], engine: k0z, jobs: [nmes]"
    file = choosing(tmp_path, choice)
    result = run("--json", file)
    errors = json.loads(result.stdout)["errors"]
    assert result.exit_code == 1
    assert [error.split("'")[1] for error in errors] == ["mdsn", "owl", "quic", "etcd", "vnp", "k0z", "nmes"]
    assert all(error.startswith(f"{file}, line 3: no ") for error in errors)


def test_a_file_for_machines_with_other_plugins_can_be_checked(tmp_path: Path) -> None:
    file = choosing(tmp_path, "engine: owl", "  owl: {nest: 1}\n")
    assert run(file).exit_code == 1
    result = run("--allow-missing-plugins", file)
    assert (result.exit_code, result.stdout) == (0, "valid\n")
    assert "no engine is called 'owl'" in result.stderr
    assert "p2p.owl was not checked" in result.stderr
    assert "--allow-missing-plugins" in run(choosing(tmp_path, "engine: owl")).stderr
    assert run("--allow-missing-plugins", choosing(tmp_path, "", "  atuo: {enable: true}\n")).exit_code == 1


def test_a_file_for_k0s_can_be_checked_without_its_plugin(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    others = [point for point in entry_points(group=registry.GROUP) if point.name != "engine_k0s"]
    monkeypatch.setattr(registry, "entry_points", lambda group: others)
    file = choosing(tmp_path, "engine: k0s", "k0s: {enabled: true}\n")
    assert run(file).exit_code == 1
    assert run("--allow-missing-plugins", file).stdout == "valid\n"


@pytest.mark.parametrize(
    ("choice", "error"),
    [
        ("disabled: [tls]", "p2p.plugins.disabled turns off every transport (tls)"),
        ("disabled: [transport_tls]", "p2p.plugins.disabled turns off every transport (tls)"),
        ("jobs: [zones], disabled: [apps]", "the job 'zones' is chosen in p2p.plugins.jobs, but p2p.plugins.disabled"),
    ],
)
def test_a_choice_that_no_machine_accepts_is_always_an_error(tmp_path: Path, choice: str, error: str) -> None:
    result = run("--allow-missing-plugins", choosing(tmp_path, choice))
    assert result.exit_code == 1
    assert f"line 3: {error}" in result.stderr
