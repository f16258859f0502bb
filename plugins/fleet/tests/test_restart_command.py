"""The options of `kairos restart`. The lifecycle test reboots a machine whose updates ask for it."""

from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from kairos_fleet.cli.apply import apply
from kairos_fleet.cli.restart import restart


@pytest.mark.parametrize(
    ("words", "advice"),
    [("", "name at least one NODE"), ("--reboot", "name at least one NODE"), ("--needed node-1", "Add --reboot")],
)
def test_an_incomplete_command_restarts_nothing(words, advice):
    result = CliRunner().invoke(restart, words)
    assert (result.exit_code, advice in result.output) == (2, True)


def test_a_duration_after_wait_is_refused_if_a_machine_has_that_name(monkeypatch):
    client = SimpleNamespace(machines=lambda: [SimpleNamespace(name="2d")])
    monkeypatch.setattr("kairos_fleet.cli.restart.RolloutClient", lambda _: client)
    monkeypatch.setattr("kairos_fleet.cli.restart.ApiClient", lambda _: None)
    result = CliRunner().invoke(restart, "--wait 2d node-1")
    assert result.exit_code == 2
    assert "For the duration, use --timeout 2d. For the machine, omit --wait" in result.output


def test_a_duration_after_wait_is_refused_if_a_file_has_that_name(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "5m").touch()
    result = CliRunner().invoke(apply, "--wait 5m")
    assert result.exit_code == 2
    assert "For the file, omit --wait" in result.output
