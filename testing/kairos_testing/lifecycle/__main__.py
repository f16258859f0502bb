"""The command `python -m kairos_testing.lifecycle`."""

from __future__ import annotations

import asyncio
import pkgutil
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Protocol

import click

from kairos_testing.agents import fork_server
from kairos_testing.lab import LabError
from kairos_testing.lifecycle.adapter import EngineAdapter
from kairos_testing.lifecycle.ageing import age
from kairos_testing.lifecycle.conditions import CONDITIONS, draw_conditions, obstacle
from kairos_testing.lifecycle.faults import BETWEEN, DURING
from kairos_testing.lifecycle.lasting_faults import OVERLAPPING
from kairos_testing.lifecycle.runner import Result, play, shrink
from kairos_testing.lifecycle.sequence import Move, generate, pairs_of, without
from kairos_testing.lifecycle.steps import STEPS
from kairos_testing.lifecycle.time_faults import NEEDS_VIRTUAL_TIME
from kairos_testing.lifecycle.virtual import NEEDS_A_KERNEL, play_virtual, virtual_options
from kairos_testing.lifecycle.years import calendar_of
from kairos_testing.virtual import VirtualRunner

_ADAPTERS = {
    "fake": "kairos_testing.lifecycle.fake_k3s:FakeK3s",
    "kubeadm": "kairos_testing.lifecycle.kubeadm:Kubeadm",
}

STAGGER = 5.0
"""Seconds between the first seeds, which would otherwise all need the CPU at the same moments."""


class _Player(Protocol):
    """Plays one life at a time."""

    async def __call__(self, seed: int, moves: Sequence[Move], logs: Path | None) -> Result: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class _Options:
    is_virtual: bool
    jobs: int
    shrinks: bool
    verbose: bool
    logs: Path | None
    timing: int
    years: int | None
    is_alone: bool
    conditions: Sequence[str]
    draws_conditions: bool

    def conditions_of(self, seed: int) -> list[str]:
        if self.draws_conditions:
            return draw_conditions(seed, self.conditions, is_virtual=self.is_virtual)
        return [name for name in CONDITIONS if name in self.conditions]


def _seeds(context: click.Context, parameter: click.Parameter, text: str) -> list[int]:
    try:
        ranges = [(int(part.partition("-")[0]), int(part.rpartition("-")[2])) for part in text.split(",")]
    except ValueError:
        ranges = []
    if not ranges or not all(1 <= first <= last for first, last in ranges):
        raise click.BadParameter(f"{text!r} is not a list of seeds from 1 (example: 1-5,9)")
    return [seed for first, last in ranges for seed in range(first, last + 1)]


def _moves(context: click.Context, parameter: click.Parameter, text: str | None) -> list[Move] | None:
    try:
        return None if text is None else [Move.parse(word) for word in text.split()]
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


def _adapter(name: str) -> EngineAdapter:
    try:
        adapter: type[EngineAdapter] = pkgutil.resolve_name(_ADAPTERS.get(name, name))
    except (ImportError, AttributeError, ValueError) as error:
        raise click.UsageError(f"cannot load the engine {name!r}: {error}. Use fake, kubeadm or MODULE:CLASS") from None
    return adapter()


@click.command(context_settings={"help_option_names": ["-h", "--help"], "show_default": True})
@click.option("--seeds", default="1", callback=_seeds, metavar="LIST", help="The seeds to play, such as 1-40 or 3,7.")
@click.option("--steps", default=12, type=click.IntRange(2), help="Steps for each seed.")
@click.option("--jobs", default=1, type=click.IntRange(1), help="Seeds at a time. A CPU carries 4, or 1 virtual.")
@click.option("--engine", default="fake", help="fake, kubeadm, or MODULE:CLASS of your EngineAdapter.")
@click.option("--virtual", "is_virtual", is_flag=True, help="Play in virtual time: repeatable, and without root.")
@click.option("--timing", default=0, type=click.IntRange(0), help="With --virtual: other delays and keys.")
@click.option("--no-neighbour", "is_alone", is_flag=True, help="With --virtual: leave out the idle second cluster.")
@click.option("--years", type=click.IntRange(2), help="With --virtual: let a cluster age, instead of playing steps.")
@click.option("--play", "moves", callback=_moves, metavar="MOVES", help="Play these moves, as a failure prints them.")
@click.option(
    "--without",
    "left_out",
    multiple=True,
    type=click.Choice([*STEPS, *BETWEEN | DURING, *OVERLAPPING]),
    metavar="NAME",
    help="Leave out this step or fault; may be repeated.",
)
@click.option(
    "--condition",
    "conditions",
    multiple=True,
    type=click.Choice(list(CONDITIONS)),
    help="Play every life under this condition; may be repeated.",
)
@click.option("--draw-conditions", "draws_conditions", is_flag=True, help="Let each seed choose conditions too.")
@click.option("--shrink", "shrinks", is_flag=True, help="Drop the steps that a failure does not need. This is slow.")
@click.option("--logs", type=click.Path(path_type=Path, file_okay=False), help="Keep the logs of failed seeds here.")
@click.option("--list", "only_lists", is_flag=True, help="Print the moves of each seed, and play nothing.")
@click.option("--verbose", "-v", is_flag=True, help="Print each command as it runs.")
def main(seeds: list[int], steps: int, moves: list[Move] | None, only_lists: bool, **given: Any) -> None:
    """Play an operator against real agents, with faults, and check the cluster after each step.

    This needs root, except with --virtual.
    """
    is_virtual = given["is_virtual"]
    engine = given.pop("engine")
    impossible = NEEDS_A_KERNEL if is_virtual else (*NEEDS_VIRTUAL_TIME, *OVERLAPPING)
    left_out = [*given.pop("left_out"), *impossible]
    options = _Options(**given)
    if is_virtual and engine != "fake":
        raise click.UsageError("only the fake k3s runs in virtual time. Leave out --engine or --virtual")
    if options.timing and not is_virtual:
        raise click.UsageError("--timing needs --virtual: a real lab has other delays in every run")
    for name in impossible:
        if any(name in (move.name, move.fault) for move in moves or ()):
            needed = "a real lab. Play it without --virtual" if is_virtual else "virtual time. Play it with --virtual"
            click.echo(f"Leaving out {name}, which needs {needed}.", err=True)
    if options.years and (not is_virtual or moves is not None or only_lists or options.shrinks):
        raise click.UsageError("--years needs --virtual, and has its own moves. Leave out --play, --list and --shrink")
    if options.years and (options.conditions or options.draws_conditions):
        raise click.UsageError("--years has no conditions. Leave out --condition and --draw-conditions")
    if reason := obstacle(options.conditions, is_virtual=is_virtual):
        raise click.UsageError(reason)
    plans = {seed: without(generate(seed, steps) if moves is None else moves, left_out) for seed in seeds}
    if only_lists:
        for seed, plan in plans.items():
            life = " ".join([str(seed), *options.conditions_of(seed)])
            click.echo(f"{life}: {' '.join(map(str, plan))}")
        return
    began = time.monotonic()
    try:
        players = _virtual_players(options) if is_virtual else _real_players(_adapter(engine), options)
        with players as each:
            results = asyncio.run(_play_all(plans, each, options))
    except LabError as error:
        raise click.ClickException(str(error)) from None
    failed = [str(each.seed) for each in results if each.failure]
    pairs = set().union(*(pairs_of(each.played[:-1] if each.failure else each.played) for each in results))
    cpu = sum(each.cpu for each in results) + time.process_time()
    click.echo(f"{len(results) - len(failed)} of {len(results)} seeds passed in {time.monotonic() - began:.0f} s.")
    coverage = "" if options.years else f", and passed {len(pairs)} of the {len(STEPS) ** 2} pairs of steps"
    click.echo(f"They used {cpu:.0f} s of CPU{coverage}.")
    if failed:
        click.echo(f"Failed: {','.join(failed)}")
        sys.exit(1)


@contextmanager
def _real_players(engine: EngineAdapter, options: _Options) -> Iterator[list[_Player]]:
    delays = [STAGGER * at for at in range(options.jobs)]

    async def player(seed: int, moves: Sequence[Move], logs: Path | None) -> Result:
        def report(line: str) -> None:
            if options.verbose:
                click.echo(f"seed {seed}: {line}")

        await asyncio.sleep(delays.pop(0) if delays else 0)
        return await play(seed, moves, engine, forks, logs=logs, report=report, conditions=options.conditions_of(seed))

    with fork_server() as forks:
        yield [player] * options.jobs


@contextmanager
def _virtual_players(options: _Options) -> Iterator[list[_Player]]:
    async def player(runner: VirtualRunner, seed: int, moves: Sequence[Move], logs: Path | None) -> Result:
        conditions = options.conditions_of(seed)
        work = partial(play_virtual, runner, seed, moves, has_neighbour=not options.is_alone, conditions=conditions)
        again = virtual_options(options.timing, is_alone=options.is_alone)
        if options.years:
            work = partial(age, runner, seed, calendar_of(options.years))
            again += f"--years {options.years} "
            moves = ()
        try:
            future = threads.submit(work, timing=options.timing, logs=logs, is_verbose=options.verbose)
            return replace(await asyncio.wrap_future(future), options=again)
        except LabError as error:  # the test itself has crashed, which should not end the other seeds
            return Result(seed=seed, played=moves, failure=str(error), options=again, conditions=conditions)

    with ThreadPoolExecutor(options.jobs) as threads, ExitStack() as runners:
        yield [partial(player, runners.enter_context(VirtualRunner())) for _ in range(options.jobs)]


async def _play_all(plans: dict[int, list[Move]], players: Sequence[_Player], options: _Options) -> list[Result]:
    waiting = iter(plans)
    results = {}

    async def play_next(player: _Player) -> None:
        for seed in waiting:
            once = partial(player, seed, logs=options.logs / f"seed-{seed}" if options.logs else None)
            result = results[seed] = await once(plans[seed])
            verdict = "FAILED" if result.failure else "passed"
            trace = f" Its trace is {result.trace}." if result.trace else ""
            click.echo(f"Seed {seed} {verdict} after {result.seconds:.0f} s, with {result.cpu:.0f} s of CPU.{trace}")
            if result.summary:
                click.echo(result.summary)
            if result.failure:
                click.echo(result.describe())
            if result.failure and options.shrinks:
                click.echo(f"Seed {seed}, shrunk:\n{(await shrink(result, once)).describe()}")

    await asyncio.gather(*map(play_next, players))
    return [results[seed] for seed in plans]


if __name__ == "__main__":
    main(prog_name="python -m kairos_testing.lifecycle")
