"""The example plugins of the manual work as printed, and the plugin API's help shows no environment variables."""

import asyncio
import inspect
import os
import platform
import pydoc
import re
import shlex
from pathlib import Path

import pytest
from click.testing import CliRunner

import kairos_core
from kairos_app.cli import kairos
from kairos_core import PeerId
from kairos_core.registry.registry import load_plugins
from kairos_sdk.service.sd_notify import Notifier
from kairos_testing.jobs import FakeJobHost, running
from kairos_testing.served import served_node

ROOT = Path(__file__).parents[1]
README = (ROOT / "README.md").read_text()
PLUGIN = (ROOT / "docs/how-to/write-a-plugin.md").read_text()


def examples(page: str) -> list[str]:
    return re.findall(r"```python\n(.*?)```", page, re.DOTALL)


def create_project(page: str, directory: Path) -> Path:
    """Run the page's `kairos plugins new` in a directory, and paste the page's first example into the project."""
    *words, name = shlex.split(re.findall(r"^kairos (plugins new .*)", page, re.MULTILINE)[0], comments=True)
    project = directory / name
    assert CliRunner().invoke(kairos, [*words, str(project)]).exit_code == 0
    [source] = project.glob("*/__init__.py")
    source.write_text(examples(page)[0])
    return project


@pytest.mark.integration
def test_the_complete_example_passes_the_tests_that_are_printed_with_it(tmp_path, run_project_tests) -> None:
    project = create_project(PLUGIN, tmp_path)
    [test] = project.glob("tests/test_*.py")
    test.write_text(examples(PLUGIN)[1])
    assert "4 passed" in run_project_tests(project)


def test_the_checks_on_the_page_about_omitting_plugins_work_as_printed(tmp_path, monkeypatch) -> None:
    page = (ROOT / "docs/how-to/add-plugins.md").read_text()
    monkeypatch.chdir(tmp_path)
    created = CliRunner().invoke(kairos, ["create-config"]).stdout
    for block in re.findall(r"```yaml\np2p:\n(.*?)```", page, re.DOTALL):
        Path("kairos.yaml").write_text(created + block)
        for line in re.findall(r"^kairos (.* kairos.yaml)$", page, re.MULTILINE):
            result = CliRunner().invoke(kairos, shlex.split(line))
            assert (result.exit_code, result.stderr) == (0, ""), line
            assert result.stdout == "valid\n" or re.search(r"^discovery +dht .* - +discovery_dht", result.stdout, re.M)
    official = (ROOT / "docs/reference/official-plugins.md").read_text()
    names = re.findall(r"^\| `(\w+)` \|", page + official, re.MULTILINE)
    assert len(names) > 10
    assert load_plugins(names).warnings == ()


@pytest.mark.integration
def test_the_example_in_the_readme_passes_the_generated_test(tmp_path, run_project_tests) -> None:
    project = create_project(README, tmp_path)
    assert (tmp_path / re.findall(r"save the code as (\S+)", README)[0]).read_text() == examples(README)[0]
    assert "1 passed" in run_project_tests(project)


async def test_the_example_in_the_readme_lists_the_kernels_of_all_machines(tmp_path) -> None:
    module: dict = {}
    exec(examples(README)[0], module)
    job, host = module["KernelsJob"](), FakeJobHost(tmp_path)
    host.topics["kernels"] = {PeerId(b"\1" * 32): {"release": "0.99"}}
    async with running(job, host):
        await asyncio.sleep(0)
    assert job.facts() == {"kernels": f"0.99, {platform.release()}"}


def test_the_command_example_prints_the_names_of_the_machines(tmp_path) -> None:
    module: dict = {}
    exec(examples(PLUGIN)[2], module)
    with served_node(tmp_path) as node:
        result = CliRunner().invoke(module["names"], ["--api", node.unix])
        assert result.stdout.split() == [machine.name for machine in node.control.status().machines] != []


def test_help_for_the_plugin_api_shows_no_environment_variables(monkeypatch) -> None:
    monkeypatch.setitem(os.environ, "KAIROS_TOKEN", "a-secret-value")
    public = [getattr(kairos_core, name) for name in kairos_core.__all__]
    documented = [each for each in (*public, Notifier) if inspect.isclass(each) or inspect.isfunction(each)]
    assert [each for each in documented if "a-secret-value" in pydoc.render_doc(each)] == []
