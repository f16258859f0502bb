"""The examples of the plugin how-to work as printed, and the plugin API's help shows no environment variables."""

import inspect
import os
import pydoc
import re
import shlex
import subprocess
import sys
from pathlib import Path

from click.testing import CliRunner

import kairos_core
from kairos_app.cli import kairos
from kairos_sdk.service.sd_notify import Notifier
from kairos_testing.served import served_node

PAGE = (Path(__file__).parents[1] / "docs/how-to/write-a-plugin.md").read_text()
DISCOVERY, COMMAND = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)


def test_the_discovery_example_passes_the_generated_test_when_pasted_into_the_scaffold(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    words = shlex.split(re.findall(r"^kairos (plugins new .*)", PAGE, re.MULTILINE)[0])
    assert CliRunner().invoke(kairos, words).exit_code == 0
    project = tmp_path / words[-1]
    [source] = project.glob("*/__init__.py")
    source.write_text(DISCOVERY)
    argv = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--rootdir", ".", "-c", "pyproject.toml"]
    environment = {"PYTHONPATH": ".", "TMPDIR": str(tmp_path)}
    done = subprocess.run(argv, cwd=project, env=environment, capture_output=True, text=True, check=False)
    assert "1 passed" in done.stdout, done.stdout


def test_the_command_example_prints_the_names_of_the_machines(tmp_path) -> None:
    module: dict = {}
    exec(COMMAND, module)
    with served_node(tmp_path) as node:
        result = CliRunner().invoke(module["names"], ["--api", node.unix])
        assert result.stdout.split() == [machine.name for machine in node.control.status().machines] != []


def test_help_for_the_plugin_api_shows_no_environment_variables(monkeypatch) -> None:
    monkeypatch.setitem(os.environ, "KAIROS_TOKEN", "a-secret-value")
    public = [getattr(kairos_core, name) for name in kairos_core.__all__]
    documented = [each for each in (*public, Notifier) if inspect.isclass(each) or inspect.isfunction(each)]
    assert [each for each in documented if "a-secret-value" in pydoc.render_doc(each)] == []
