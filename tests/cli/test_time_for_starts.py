"""A default time limit gives way to a Kubernetes that is starting. One that the user has given does not."""

import click
import pytest
from click.testing import CliRunner

from kairos_app.cli.progress import time_for_starts, timeout_option
from kairos_core.model import READY_TIMEOUT


@click.command()
@timeout_option("10m", "How long to wait.")
def wait(timeout):
    click.echo(time_for_starts())


@pytest.mark.parametrize(("words", "extra"), [([], 2 * READY_TIMEOUT), (["--timeout", "10m"], 0)])
def test_only_a_default_limit_is_extended(words, extra):
    assert float(CliRunner().invoke(wait, words).output) == extra


def test_a_limit_from_a_program_is_not_extended():
    assert time_for_starts() == 0
