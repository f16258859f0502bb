"""`kairos plugins list` shows what is installed and used; `kairos plugins new` creates a working plugin."""

from __future__ import annotations

import compileall
import inspect
import json
import re
import subprocess
import sys
import tomllib
from collections.abc import Callable
from importlib import import_module
from importlib.metadata import EntryPoint
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from kairos_app.cli import kairos
from kairos_app.cli.plugins.commands import KINDS
from kairos_app.cli.plugins.scaffold import PATTERNS
from kairos_core.crypto.token import format_token, new_token
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import load_plugins
from kairos_core.version import __version__

TRANSPORT = """
    from kairos_core import hookimpl

    @hookimpl
    def register_transport(register):
        register("pigeon", int)
"""


def run(*arguments: str) -> Result:
    return CliRunner().invoke(kairos, arguments)


def rows(*arguments: str) -> dict[str, dict[str, Any]]:
    result = run("plugins", "list", "--json", *arguments)
    assert result.exit_code == 0, result.output
    return {row["name"]: row for row in json.loads(result.stdout)}


def config(directory: Path, block: str) -> str:
    file = directory / "config.yaml"
    token = format_token(new_token(lambda alphabet: alphabet[0]))
    file.write_text(f"p2p:\n  network_token: {token}\n  plugins: {block}\n")
    return str(file)


def test_the_plugin_list_shows_the_built_in_store_and_transport_as_selected() -> None:
    listed = rows()
    assert listed["sqlite"] == {
        "kind": "ledger_store",
        "name": "sqlite",
        "plugin": "store_sqlite",
        "distribution": "kairos-store-sqlite",
        "version": __version__,
        "state": "loaded",
        "chosen": True,
        "reason": "",
    }
    assert listed["tls"]["chosen"]
    assert list(listed) == list(rows()), "the order is the same each time"


def test_the_plugin_table_and_the_json_output_show_the_same_data() -> None:
    lines = run("plugins", "list").stdout.splitlines()
    assert lines[0].split()[:6] == ["KIND", "NAME", "DISTRIBUTION", "VERSION", "STATE", "CHOSEN"]
    assert any(
        line.split()[:6] == ["transport", "tls", "kairos-transport-tls", __version__, "loaded", "yes"] for line in lines
    )


def test_the_list_reflects_the_providers_selected_in_the_configuration(install: Any, tmp_path: Path) -> None:
    install("acme-pigeon", TRANSPORT)
    assert [rows()[name]["chosen"] for name in ("tls", "pigeon")] == [True, False]
    listed = rows("--config", config(tmp_path, "{transport: pigeon, disabled: [store_sqlite]}"))
    assert [listed[name]["chosen"] for name in ("tls", "pigeon")] == [False, True]
    assert (listed["store_sqlite"]["state"], listed["store_sqlite"]["chosen"]) == ("disabled", False)


def test_the_plugin_list_warns_about_an_unknown_provider_in_the_configuration(tmp_path: Path) -> None:
    result = run("plugins", "list", "--json", "--config", config(tmp_path, "{transport: owl, disabled: [typo]}"))
    assert result.exit_code == 0
    assert "Warning: no transport is called 'owl'; installed: tls." in result.stderr
    assert "Warning: p2p.plugins.disabled names 'typo', which is not installed" in result.stderr
    assert len(json.loads(result.stdout)) >= 7


def test_a_broken_plugin_is_listed_with_its_reason(install: Any) -> None:
    install("acme-bad", "import no_such_library")
    row = rows()["acme_bad"]
    assert (row["kind"], row["state"], row["chosen"]) == ("", "failed", False)
    assert row["reason"] == "ModuleNotFoundError: No module named 'no_such_library'"
    assert rows()["tls"]["chosen"]


def test_a_missing_configuration_file_is_an_error() -> None:
    result = run("plugins", "list", "--config", "/nowhere.yaml")
    assert result.exit_code == 1
    assert "/nowhere.yaml" in result.stderr


def test_plugin_templates_exist_for_all_kinds() -> None:
    assert set(KINDS) == set(Kind) == {*PATTERNS, "routes", "commands", "actions", "loss_handler", "extension"}


@pytest.mark.parametrize("kind", KINDS)
def test_a_generated_plugin_loads_without_changes(kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = tmp_path / "new"
    result = run("plugins", "new", kind, "first_try", str(directory))
    assert result.exit_code == 0, result.output
    assert sorted(Path(line) for line in result.output.splitlines()) == sorted(
        path for path in directory.rglob("*") if path.is_file()
    )
    (package,) = directory.glob("kairos_*")
    project = tomllib.loads((directory / "pyproject.toml").read_text())["project"]
    needs = [*project["dependencies"], *project["optional-dependencies"]["test"]]
    assert not [need for need in needs if need.startswith("kairos")], "pip would look for it in an index"
    assert compileall.compile_dir(directory, quiet=1, legacy=True)
    monkeypatch.syspath_prepend(str(directory))
    plugins = load_plugins(found=[EntryPoint(package.name, package.name, "kairos.plugins")])
    assert [(record.kind, record.state) for record in plugins.records] == [(kind, "loaded")]
    name = "first-try" if kind not in PATTERNS else "first_try"
    extra = {"directory": tmp_path} if kind == "ledger_store" else {}
    assert plugins.get(kind, name).create({}, **extra) is not None


@pytest.mark.parametrize("kind", PATTERNS)
def test_each_plugin_template_calls_an_existing_conformance_check_correctly(kind: str) -> None:
    module, _, function = PATTERNS[kind].check.partition(".")
    check = getattr(import_module(f"kairos_testing.{module}"), function)
    assert inspect.iscoroutinefunction(check) is PATTERNS[kind].is_async


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["job", "peer_service", "routes", "commands", "actions", "loss_handler", "extension"])
def test_the_generated_test_passes_for_every_kind_that_is_not_a_backend(
    kind: str, tmp_path: Path, run_project_tests: Callable[[Path], str]
) -> None:
    run("plugins", "new", kind, "hello", str(tmp_path / "new"))
    output = run_project_tests(tmp_path / "new")
    assert re.search(r"^\d passed", output, re.MULTILINE), output


@pytest.mark.parametrize("kind", KINDS)
def test_a_generated_plugin_imports_each_name_from_the_package_that_defines_it(kind: str, tmp_path: Path) -> None:
    run("plugins", "new", kind, "hello", str(tmp_path))
    [source] = tmp_path.glob("*/__init__.py")
    for module, names in re.findall(r"^from (kairos_\S+) import (\([^)]+|.+)", source.read_text(), re.MULTILINE):
        for name in re.findall(r"\w+", names):
            assert name in import_module(module).__all__


@pytest.mark.thorough
@pytest.mark.system
def test_the_generated_test_passes_only_after_the_plugin_is_implemented(tmp_path: Path) -> None:
    run("plugins", "new", "ledger_store", "folder", str(tmp_path / "folder"))
    argv = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--rootdir", ".", "-c", "pyproject.toml"]
    environment = {"PYTHONPATH": ".", "PATH": "/usr/bin:/bin", "TMPDIR": str(tmp_path)}
    before = subprocess.run(argv, cwd=tmp_path / "folder", env=environment, capture_output=True, text=True, check=False)
    assert before.returncode == 1
    assert "NotImplementedError" in before.stdout
    source = tmp_path / "folder/kairos_store_folder/__init__.py"
    source.write_text(
        source.read_text().replace("class FolderLedgerStore(LedgerStore)", "class Unused(LedgerStore)")
        + "\n\nfrom kairos_store_sqlite import SqliteStore as FolderLedgerStore\n"
    )
    after = subprocess.run(argv, cwd=tmp_path / "folder", env=environment, capture_output=True, text=True, check=False)
    assert after.returncode == 0, after.stdout


@pytest.mark.parametrize("name", ["9lives", "Owl", "a-b", "../up", "", "a" * 40])
def test_creating_a_plugin_fails_for_a_name_that_python_cannot_import(name: str, tmp_path: Path) -> None:
    result = run("plugins", "new", "engine", name, str(tmp_path / "new"))
    assert result.exit_code == 1
    assert "is not a valid plugin name" in result.stderr
    assert not (tmp_path / "new").exists()


def test_creating_a_plugin_fails_in_a_directory_that_is_not_empty(tmp_path: Path) -> None:
    (tmp_path / "mine").write_text("work of a week")
    result = run("plugins", "new", "engine", "owl", str(tmp_path))
    assert result.exit_code == 1
    assert "is not empty" in result.stderr
    assert [path.name for path in tmp_path.iterdir()] == ["mine"]
