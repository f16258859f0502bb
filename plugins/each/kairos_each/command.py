"""The command `kairos each`."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Sequence
from dataclasses import asdict

import click
from click.core import ParameterSource

from kairos_app.api.clusters import Cluster, all_clusters
from kairos_app.cli.examples import examples
from kairos_app.cli.options import json_option
from kairos_app.cli.output import print_json, printable
from kairos_app.cli.progress import ask, duration_option, yes_option
from kairos_app.cli.sudo import shell_program
from kairos_core import ControlError
from kairos_each.health import State
from kairos_each.invocation import Invocation
from kairos_each.overview import ask_all, format_overview
from kairos_each.selection import select
from kairos_each.series import Series
from kairos_each.waiting import run_until_signal

SETTLE = 10
"""Seconds between a command and the health check. A bridge takes about that long to notice a lost machine."""

_WORDS = "kairos_each.words"
"""The key in click's `Context.meta` for the words after `--`."""

_EXAMPLES = examples(
    {
        "kairos each": "Show the health of all clusters.",
        "kairos each --first shop-3 'shop-*' -- upgrade kubernetes v1.34.3": "Upgrade shop-3, then the other shops.",
    }
)


class _EachCommand(click.Command):
    """Keeps the words after `--` apart from the patterns. Click would join them."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" in args:
            at = args.index("--")
            ctx.meta[_WORDS] = args[at + 1 :]
            args = args[:at]
        return super().parse_args(ctx, args)


def _complete(_: click.Context, __: click.Parameter, start: str) -> list[str]:
    return [name for name in all_clusters() if name.startswith(start)]


@click.command("each", cls=_EachCommand, epilog=_EXAMPLES)
@click.argument("patterns", nargs=-1, metavar="[PATTERN]... [-- COMMAND...]", shell_complete=_complete)
@click.option("--first", metavar="NAME", shell_complete=_complete, help="The cluster on which COMMAND runs first.")
@duration_option("--settle", default=f"{SETTLE}s", help="The time between COMMAND and the check for new problems.")
@yes_option()
@json_option
def command(patterns: tuple[str, ...], first: str | None, settle: float, yes: bool, as_json: bool) -> None:
    """Show all clusters, or run a command on each.

    PATTERN selects clusters by name, such as 'shop-*'. Without COMMAND, print one line for each cluster, and fail
    unless all are healthy.

    COMMAND is a kairos command. It runs on one cluster at a time, until it fails or a cluster has a new problem.
    Clusters that do not answer are skipped.
    """
    context = click.get_current_context()
    if context.find_root().get_parameter_source("cluster") is ParameterSource.COMMANDLINE:
        raise click.UsageError("omit --cluster, and name the clusters after `each`.")
    words = context.meta.get(_WORDS)
    if words is None and first is not None:
        raise click.UsageError("--first needs a command after --.")
    if words is not None and as_json:
        raise click.UsageError("--json is for the overview. For the command's own JSON, put --json at the end.")
    known = all_clusters()
    clusters = [known[name] for name in select(known, patterns, first)]
    if words is None:
        _show(clusters, as_json=as_json)
    else:
        _run(clusters, Invocation(context, words), first=first, settle=settle, yes=yes)


def _show(clusters: Sequence[Cluster], *, as_json: bool) -> None:
    answers = run_until_signal(ask_all(clusters))
    if as_json:
        print_json([asdict(each) for each in answers])
    else:
        click.echo(format_overview(answers))
    if any(each.state is not State.HEALTHY for each in answers):
        raise SystemExit(1)


def _run(clusters: Sequence[Cluster], invocation: Invocation, *, first: str | None, settle: float, yes: bool) -> None:
    series = Series(clusters, invocation, first, settle)
    words = printable(shlex.join(invocation.shown_words))
    click.echo(f"Command: kairos {words}\nClusters, in this order: {', '.join(series.remaining)}", err=True)
    if not yes and not _agrees():
        raise ControlError("nothing was changed. To skip the confirmation, put --yes before --.")
    try:
        run_until_signal(series.run())
    except (ControlError, click.Abort) as error:
        click.echo(f"Error: {printable(error)}" if isinstance(error, ControlError) else "Interrupted.", err=True)
        if series.remaining:  # a line without names would select all clusters
            line = f"{shell_program()} each {_arguments_for_rest(series, settle=settle, yes=yes)} -- {words}"
            if invocation.has_input_file:
                line += " < FILE"
            done = len(clusters) - len(series.remaining)
            click.echo(f"Clusters done: {done} of {len(clusters)}. To repeat the rest, run:\n  {line}", err=True)
        raise SystemExit(1) from None


def _agrees() -> bool:
    try:
        return ask("Run the command on each, without further questions?")
    except click.Abort:
        if sys.stdin.isatty():
            raise
        click.echo(err=True)
        return False  # the usual advice, "add --yes", would make the user add it to the other command


def _arguments_for_rest(series: Series, *, settle: float, yes: bool) -> str:
    options = ["--yes"] if yes else []
    if settle != SETTLE:
        options += ["--settle", f"{settle:g}s"]
    if series.first:
        options += ["--first", series.first]
    return shlex.join([*options, *series.remaining])
