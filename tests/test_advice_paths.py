"""Messages, help texts and generated files name no path of the repository, which an installed user does not have."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from kairos_app.cli import kairos

ROOT = Path(__file__).parent.parent
PACKAGES = [*ROOT.glob("kairos_*/"), *ROOT.glob("plugins/*/kairos_*/"), ROOT / "testing/kairos_testing"]

_DIRECTORY = r"docs/[a-z]|plugins/\w+/README|testing/\w|deploy/\w|scripts/\w|bench/\w"
_FILE = r"(?!README)[\w-]+\.md\b"
IN_REPOSITORY = re.compile(rf"(?<![\w/.=-])({_DIRECTORY}|{_FILE}|\./(run|plugins|testing|docs)\b)|[Ii]n a clone")


def strings_of(file: Path) -> Iterator[str]:
    """Yield the strings of a module, without docstrings: those are for readers of the source."""
    source = file.read_text()
    if IN_REPOSITORY.search(source.replace("\\n", " ")):  # avoids parsing most modules
        nodes = list(ast.walk(ast.parse(source)))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        yield from (str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)


def help_texts(context: click.Context) -> Iterator[str]:
    command = context.command
    yield command.get_help(context)
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            if child := command.get_command(context, name):
                yield from help_texts(click.Context(child, context, name))


@pytest.mark.parametrize(
    "advice",
    [
        "install one: docs/how-to/run-an-application.md",
        "see plugins/fleet/README.md",
        "see CONTRIBUTING.md",
        "Run: sudo ./run test vm",
        "kairos plugins install ./plugins/fleet",
        "Build one from deploy/Containerfile",
    ],
)
def test_the_check_finds_each_form_of_such_advice(advice: str) -> None:
    assert IN_REPOSITORY.search(advice)


def test_no_message_names_a_path_of_the_repository() -> None:
    files = [file for package in PACKAGES for file in package.rglob("*.py")]
    assert [(str(file), text) for file in files for text in strings_of(file) if IN_REPOSITORY.search(text)] == []


def test_no_help_text_names_a_path_of_the_repository() -> None:
    texts = list(help_texts(click.Context(kairos, info_name="kairos")))
    assert len(texts) > 100
    assert [text for text in texts if IN_REPOSITORY.search(text)] == []


def test_no_template_script_or_web_page_names_a_path_of_the_repository() -> None:
    patterns = ("templates/*", "*.sh", "*.js", "*.html", "*.yaml")
    files = [file for package in PACKAGES for pattern in patterns for file in package.rglob(pattern)]
    assert [str(file) for file in files if IN_REPOSITORY.search(file.read_text())] == []
