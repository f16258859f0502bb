"""The command `python -m kairos_testing.sweep`."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import click

from kairos_app.cli.output import format_columns
from kairos_testing.lab import LabError
from kairos_testing.sweep.operations import OPERATIONS
from kairos_testing.sweep.plan import Fault, Plan
from kairos_testing.sweep.results import Summary, latest, read_results, summarize
from kairos_testing.sweep.runner import sweep
from kairos_testing.virtual import VirtualRunner

_FILE = click.Path(path_type=Path, dir_okay=False, resolve_path=True)
_DIRECTORY = click.Path(path_type=Path, file_okay=False, resolve_path=True)


@click.command(context_settings={"help_option_names": ["-h", "--help"], "show_default": True})
@click.argument("operations", nargs=-1, type=click.Choice(list(OPERATIONS)))
@click.option(
    "--fault",
    "faults",
    multiple=True,
    type=click.Choice([str(each) for each in Fault]),
    help="Play only this fault; may be repeated.",
)
@click.option("--percent", default=100.0, type=click.FloatRange(0, 100), help="Play only this share of the trials.")
@click.option("--seed", default=1, help="Chooses that share.")
@click.option("--occurrences", default=1, type=click.IntRange(1), help="How often to strike a step that repeats.")
@click.option("--distinct", "is_distinct", is_flag=True, help="Strike a step only in the first operation that has it.")
@click.option("--only", multiple=True, metavar="ID", help="Play only this trial, and show it; may be repeated.")
@click.option("--results", type=_FILE, help="Append the results here, and leave out the trials that have passed.")
@click.option("--logs", type=_DIRECTORY, help="Keep the logs of failed trials here.")
def main(
    operations: Sequence[str], faults: Sequence[str], results: Path | None, is_distinct: bool, **given: Any
) -> None:
    """Let a fault strike each step of some operations, or of all, in virtual time."""
    has_failed = False
    with ExitStack() as stack:
        results = results or Path(stack.enter_context(TemporaryDirectory()), "results")
        passed = {each.id for each in latest(read_results(results)) if not each.failure}
        plan = Plan(results=results, faults=tuple(map(Fault, faults or Fault)), passed=passed, **given)
        runner = stack.enter_context(VirtualRunner())
        for operation in operations or OPERATIONS:
            if is_distinct:
                plan = replace(plan, played_elsewhere=_played_elsewhere(results, operation))
            has_failed |= not _play(runner, operation, plan)
        rows = [list(map(str, row)) for row in summarize(read_results(results))]
    click.echo(format_columns([name.upper() for name in Summary._fields], rows))
    sys.exit(has_failed)


def _played_elsewhere(file: Path, operation: str) -> set[tuple[str, str]]:
    results = read_results(file)
    own = {(each.step, each.fault) for each in results if each.operation == operation}  # those may have failed
    return {(each.step, each.fault) for each in results} - own


def _play(runner: VirtualRunner, operation: str, plan: Plan) -> bool:
    """Print the failures of an operation. Return True if it has none."""
    try:
        results = sweep(runner, operation, plan)
    except LabError as error:  # this should not end the other operations
        click.echo(f"{operation}: {error}")
        return False
    for each in results:
        if each.failure:
            click.echo(each.describe())
        elif each.id in plan.only:
            click.echo("\n".join(each.transcript))
    failures = sum(bool(each.failure) for each in results)
    cpu = sum(each.cpu for each in results)
    click.echo(f"{operation}: {len(results) - 1} trials, {failures} failures, {cpu:.0f} s of CPU")
    return not failures


if __name__ == "__main__":
    main(prog_name="python -m kairos_testing.sweep")
