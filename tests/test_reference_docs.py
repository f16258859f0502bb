"""The reference pages name each route, error code, metric, command and option."""

import re
import runpy
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

import click
import pytest

import kairos_app
from kairos_app.api.app import route_table
from kairos_app.api.metrics import NodeCollector
from kairos_app.api.route import Route
from kairos_app.cli import kairos
from kairos_app.cli.command_table import COMMANDS
from kairos_core.agent.traffic import Traffic
from kairos_core.registry.registry import load_plugins
from kairos_testing.control import FakeControl

OPERATIONS = [route for route in route_table(load_plugins()) if not route.is_static]

REFERENCE = Path(__file__).parents[1] / "docs" / "reference"
HOOK = runpy.run_path(str(Path(__file__).parents[1] / "scripts/reference.py"))
API = HOOK["on_page_markdown"]((REFERENCE / "api.md").read_text())
CLI = HOOK["on_page_markdown"]((REFERENCE / "cli.md").read_text())


def _commands() -> Iterator[tuple[str, click.Command]]:
    context = click.Context(kairos)
    for name, builtin in COMMANDS.items():
        if find_spec(builtin.target.partition(":")[0]) is None:
            continue  # the command table's own test reports missing commands
        command = kairos.get_command(context, name)
        assert command is not None
        yield name, command
        if isinstance(command, click.Group):
            yield from ((f"{name} {sub}", each) for sub, each in command.commands.items())


@pytest.mark.parametrize("operation", OPERATIONS, ids=lambda each: f"{each.method} {each.path}")
def test_each_route_is_in_the_api_reference(operation: Route) -> None:
    assert f"| `{operation.method} {operation.path}` |" in API


def test_every_route_in_the_api_reference_exists() -> None:
    named = set(re.findall(r"\| `([A-Z]+ /[^`]*)` \|", API))
    assert named == {f"{operation.method} {operation.path}" for operation in OPERATIONS}


def test_each_error_code_is_in_the_api_reference() -> None:
    sources = (each for part in ("api", "builtin") for each in Path(kairos_app.__path__[0], part).rglob("*.py"))
    found = {code for each in sources for code in re.findall(r'Refusal\(\s*\d+, "(\w+)"', each.read_text())}
    assert len(found) > 10
    assert {code for code in found if f"`{code}`" not in API} == set()


def test_each_metric_is_in_the_api_reference() -> None:
    control = FakeControl()
    control.carried = Traffic(1, 1, 1, 1)
    names = {sample.name for family in NodeCollector(control).collect() for sample in family.samples}
    assert {name for name in names if f"`{name}`" not in API} == set()


def test_each_command_is_in_the_command_reference() -> None:
    assert [name for name in COMMANDS if f"`kairos {name}" not in CLI] == []


def test_each_subcommand_and_option_is_in_the_section_of_its_command() -> None:
    sections = dict(re.findall(r"^#+ kairos ([^\n]+)\n(.*?)(?=^#|\Z)", CLI, flags=re.MULTILINE | re.DOTALL))
    missing = []
    for name, command in _commands():
        listed = " ".join(re.findall(r"^- `(.+?)`", sections[name], flags=re.MULTILINE))
        for parameter in command.params:
            if isinstance(parameter, click.Option) and not parameter.hidden:
                missing += [f"{name} {flag}" for flag in parameter.opts if flag not in re.findall(r"[\w-]+", listed)]
    assert missing == []


@pytest.mark.parametrize(
    ("name", "item"),
    [
        ("kairos_core.model.FindingKind", "- `delay: float = 120.0` (keyword only) seconds for which"),
        ("kairos_core.model.Cause", "- `NONE` nothing else"),
        ("Finding", "- `code: str = ''` (keyword only) the kind of problem"),
        ("Metric", "- `labels: Mapping[str, str] = dict()` (keyword only) Tell several"),
        ("Manifest", "- `content: str` long"),
    ],
)
def test_a_generated_attribute_has_its_default_and_its_comment_or_docstring(name: str, item: str) -> None:
    text = "\n".join(HOOK["classes"](name))
    assert item in text
    assert "KW_ONLY" not in text


def test_an_overridden_method_is_listed_once() -> None:
    items = HOOK["classes"]("kairos_sdk.kubernetes.client.KubernetesClient")
    [item] = [each for each in items if each.startswith("- `async list(")]
    assert "namespace: str" in item


def test_help_text_is_not_interpreted_as_markdown_or_html() -> None:
    text = HOOK["inline"]("Shows *** for\n  <NAME> or `<a_b>`. [default: a|b]")
    assert text == r"Shows \*\*\* for &lt;NAME> or `<a_b>`. \[default: a\|b]"
