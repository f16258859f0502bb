"""The options of `kairos restart`. The lifecycle test reboots a machine whose updates ask for it."""

import pytest
from click.testing import CliRunner
from kairos_fleet.cli.restart import restart


@pytest.mark.parametrize(
    ("words", "advice"),
    [("", "name at least one NODE"), ("--reboot", "name at least one NODE"), ("--needed node-1", "Add --reboot")],
)
def test_an_incomplete_command_restarts_nothing(words, advice):
    result = CliRunner().invoke(restart, words)
    assert (result.exit_code, advice in result.output) == (2, True)
