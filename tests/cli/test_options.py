"""The options that commands share."""

from __future__ import annotations

import click
import pytest
from click.testing import CliRunner

from kairos_core import json_option


@click.command()
@json_option
def show(as_json: bool) -> None:
    click.echo(as_json)


@pytest.mark.parametrize("flags", ["--json", "-o json", "-ojson", "-o=json", "--output json", "--json -o json", ""])
def test_each_spelling_of_the_json_flag_selects_json(flags: str) -> None:
    assert CliRunner().invoke(show, flags).output == f"{bool(flags)}\n"


def test_an_unsupported_output_format_is_a_usage_error() -> None:
    result = CliRunner().invoke(show, "-o yaml")
    assert result.exit_code == 2
    assert "'yaml' is not a supported format. Use: -o json" in result.stderr


@pytest.mark.parametrize(
    ("own_flags", "arguments"), [(["--output"], "--output x -o json"), (["--output", "-o"], "-o x --json")]
)
def test_a_command_keeps_its_own_output_flag_beside_the_json_option(own_flags: list[str], arguments: str) -> None:
    @click.command()
    @click.option(*own_flags)
    @json_option
    def save(output: str, as_json: bool) -> None:
        click.echo(f"{output} {as_json}")

    assert CliRunner().invoke(save, arguments).output == "x True\n"
    assert CliRunner().invoke(save, "--help").output.count("--output") == 1
