"""Durations on the command line, and the progress messages of commands that wait."""

from types import SimpleNamespace

import click
import pytest
from click.testing import CliRunner

from kairos_app.cli import progress
from kairos_app.cli.progress import Progress, Reminder, confirm, parse_duration, timeout_option, yes_option
from kairos_core import ControlError


@click.command()
@timeout_option("5m", "How long to wait.")
def print_timeout(timeout: float) -> None:
    click.echo(timeout)


@pytest.mark.parametrize(("text", "seconds"), [("0", 0), ("1.5", 1.5), ("90s", 90), ("1h30m", 5400), ("2d", 172800)])
def test_a_duration_is_converted_to_seconds(text: str, seconds: float) -> None:
    assert parse_duration(text) == seconds


@pytest.mark.parametrize("text", [".5", "1e3", "inf"])
def test_a_duration_may_be_any_number_of_seconds(text: str) -> None:
    assert parse_duration(text) == float(text)


@pytest.mark.parametrize("text", ["", "-1", "nan", "5x", "m", "5 m"])
def test_the_timeout_option_rejects_an_invalid_duration_with_examples(text: str) -> None:
    result = CliRunner().invoke(print_timeout, ["--timeout", text])
    assert result.exit_code == 2
    assert "is not a valid duration (examples: 30s" in result.stderr


def test_the_timeout_option_passes_its_default_in_seconds() -> None:
    assert CliRunner().invoke(print_timeout).stdout == "300.0\n"


def test_short_waits_in_a_row_get_a_reminder(monkeypatch) -> None:
    now = 0.0
    monkeypatch.setattr(progress, "time", SimpleNamespace(monotonic=lambda: now))
    said = []
    first = Reminder(said.append)
    now = 10.0
    first.remind("the first")
    second = Reminder(said.append, silence=first.silence)
    now = 16.0
    second.remind("the second")
    assert said == ["the second (16 s)"]


def test_progress_prints_each_new_message_once_after_the_first_second(monkeypatch, capsys) -> None:
    now = 0.0
    monkeypatch.setattr(progress, "time", type("Clock", (), {"monotonic": staticmethod(lambda: now)}))
    waiting = Progress(5)
    waiting.report("too early")
    now = 2.0
    for message in ("draining", "draining", "deleting \x1b"):
        waiting.report(message)
    assert capsys.readouterr() == ("", "draining\ndeleting \\x1b\n")
    assert not waiting.is_over
    now = 5.0
    assert waiting.is_over


def test_a_long_wait_repeats_its_message(monkeypatch, capsys) -> None:
    clock = SimpleNamespace(now=0.0, sleep=lambda _: None, monotonic=lambda: clock.now)
    monkeypatch.setattr("kairos_app.cli.progress.time", clock)
    waiting = Progress()
    for second in range(40):
        clock.now = second
        waiting.report("draining")
        waiting.pause()
    assert capsys.readouterr().err == "draining\ndraining (16 s)\ndraining (31 s)\n"


@click.command()
@yes_option()
def change(yes: bool) -> None:
    confirm("Change \x1b?", yes=yes)
    click.echo("changed")


@pytest.mark.parametrize(("flags", "answer"), [("-y", ""), ("--yes", ""), ("", "y\n")])
def test_a_confirmed_change_leaves_standard_output_to_the_result(flags: str, answer: str) -> None:
    result = CliRunner().invoke(change, flags, input=answer)
    assert result.stdout == "changed\n"
    assert ("Change \\x1b? [y/N]" in result.stderr) == bool(answer)


@pytest.mark.parametrize("answer", ["n\n", "\n"])
def test_a_change_that_is_not_confirmed_fails_with_advice(answer: str) -> None:
    error = CliRunner().invoke(change, input=answer).exception
    assert isinstance(error, ControlError)
    assert str(error) == "nothing was changed. To skip the confirmation, use --yes."
