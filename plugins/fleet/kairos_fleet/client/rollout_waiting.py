"""The options with which the commands of a rollout wait: `--timeout`, `--no-wait`, and the older `--wait`.

Here `--wait` has always been a switch, whereas other commands accept `--wait 5m`. Both forms work.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import click

from kairos_app.cli.progress import duration_option, has_time_unit

_DURATIONS = "kairos_fleet.durations"
"""The key in click's `Context.meta` for the words after `--wait` that were read as durations."""

_Command = TypeVar("_Command", bound=Callable[..., Any])

rollout_timeout_option = duration_option(
    "--timeout", help="How long to wait. The rollout continues afterwards.  [default: until it ends]"
)


class _NoWaitOption(click.Option):
    """The switch `--wait/--no-wait`, whose help omits the default, `--wait`."""

    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:
        return "--no-wait", self.help or ""


def waiting_options(command: _Command) -> _Command:
    """Add the options that set the parameters `wait` and `timeout` to a `RolloutCommand`."""
    switch = click.option(
        "--wait/--no-wait",
        cls=_NoWaitOption,
        default=True,
        help="Return when the rollout has started, and has its files.",
    )
    return rollout_timeout_option(switch(command))


class RolloutCommand(click.Command):
    """A command that reads `--wait 5m` as `--timeout 5m`, and `--wait node-2` as a switch and an argument."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        words, ctx.meta[_DURATIONS] = with_timeouts(args)
        return super().parse_args(ctx, words)


def with_timeouts(args: Sequence[str]) -> tuple[list[str], list[str]]:
    """Turn the duration of each `--wait` into a `--timeout`. Also return the durations that were separate words.

    Such a word needs a unit, because a number alone may be a machine or a version of Kubernetes.
    """
    words: list[str] = []
    durations = []
    for position, word in enumerate(args):
        if word == "--":
            words += args[position:]
            break
        if word.startswith("--wait="):
            words += ["--wait", "--timeout", word.removeprefix("--wait=")]
        elif words[-1:] == ["--wait"] and has_time_unit(word):
            words += ["--timeout", word]
            durations.append(word)
        else:
            words.append(word)
    return words, durations


def refuse_ambiguous_wait(kind: str, exists: Callable[[str], bool]) -> None:
    """Raise click.UsageError if the duration after `--wait` is also the name of a machine or file."""
    for word in click.get_current_context().meta.get(_DURATIONS, ()):
        if exists(word):
            raise click.UsageError(
                f"{word} after --wait may be a duration or the {kind} of that name. For the duration, use "
                f"--timeout {word}. For the {kind}, omit --wait"
            )
