"""Runs the simulator's scenarios with many random seeds in parallel, and reports invariant violations."""

from __future__ import annotations

import gc
import multiprocessing
import shlex
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from kairos_testing.simulator.invariants import Violation
from kairos_testing.simulator.scenarios import SCENARIOS, Scenario
from kairos_testing.simulator.world import World

CHUNK = 25
"""Seeds per batch of a worker process. Larger batches have less overhead, but balance the load worse at the end."""


@dataclass(frozen=True, slots=True)
class Failure:
    """A run that violated an invariant or raised an exception."""

    scenario: str
    seed: int
    reason: str
    trace: tuple[str, ...] = field(default=(), repr=False)

    @property
    def replay(self) -> str:
        return (
            f"{shlex.quote(sys.executable)} -m kairos_testing.simulator --scenario {self.scenario} --seed {self.seed}"
        )


@dataclass(frozen=True, slots=True)
class Run:
    """The result of one seed of one scenario: a hash of its events, and its cost."""

    scenario: str
    seed: int
    fingerprint: str
    seconds: float  # CPU time
    virtual_seconds: float
    datagrams: int
    initialisations: int
    failure: Failure | None = None
    trace: tuple[str, ...] = field(default=(), repr=False)


@dataclass
class Tally:
    """The totals of all runs of one scenario."""

    seeds: int = 0
    violations: int = 0
    initialised: int = 0
    seconds: float = 0.0
    virtual_seconds: float = 0.0
    datagrams: int = 0

    def count(self, run: Run) -> None:
        self.seeds += 1
        self.violations += run.failure is not None
        self.initialised += run.initialisations > 0
        self.seconds += run.seconds
        self.virtual_seconds += run.virtual_seconds
        self.datagrams += run.datagrams


@dataclass
class TrialReport:
    """The results of running many seeds."""

    tallies: dict[str, Tally] = field(default_factory=dict)
    failures: list[Failure] = field(default_factory=list)
    seconds: float = 0.0
    jobs: int = 1

    def document(self) -> dict[str, Any]:
        """Return the simulation results as the document that `--json` prints."""
        seeds = sum(tally.seeds for tally in self.tallies.values())
        return {
            "seeds": seeds,
            "violations": len(self.failures),
            "seconds": round(self.seconds, 1),
            "seeds_per_second": round(seeds / self.seconds, 1) if self.seconds else 0.0,
            "jobs": self.jobs,
            "scenarios": {name: asdict(tally) for name, tally in self.tallies.items()},
            "failures": [{**asdict(failure), "replay": failure.replay} for failure in self.failures],
        }


def play(scenario: Scenario, seed: int, *, traces: bool = False) -> Run:
    """Run a scenario with one seed. An invariant violation or other exception is returned in `Run.failure`.

    With `traces`, the last events of a successful run are kept too.
    """
    began = time.process_time()
    world = World(seed)
    failure = None
    try:
        scenario.play(world)
    except Violation as violation:
        failure = Failure(scenario.name, seed, str(violation), tuple(world.trace))
    except Exception:  # this seed has found a bug
        failure = Failure(scenario.name, seed, traceback.format_exc(limit=-4), tuple(world.trace))
    seconds = time.process_time() - began
    initialised = len(world.watch.initialisations)
    counts = (round(seconds, 6), world.now, world.network.sent, initialised)
    return Run(scenario.name, seed, world.fingerprint, *counts, failure, tuple(world.trace) if traces else ())


def shares(scenarios: Sequence[Scenario], seeds: int) -> dict[str, int]:
    """Decide how many random seeds each scenario gets, so that all scenarios take about the same time.

    Each scenario gets at least one seed.
    """
    inverse = {scenario.name: 1 / scenario.weight for scenario in scenarios}
    whole = sum(inverse.values())
    share = {name: max(1, int(seeds * part / whole)) for name, part in inverse.items()}
    lightest = min(scenarios, key=lambda scenario: scenario.weight).name
    share[lightest] += max(0, seeds - sum(share.values()))
    return share


def run_trial(work: dict[str, range], jobs: int, told: Callable[[Run], None] = lambda _: None) -> TrialReport:
    """Run each scenario with its seeds in parallel. `jobs` is the process count, and `told` receives each result."""
    report = TrialReport({name: Tally() for name in work}, jobs=jobs)
    began = time.perf_counter()
    for run in _runs(work, jobs):
        report.tallies[run.scenario].count(run)
        if run.failure is not None:
            report.failures.append(run.failure)
        told(run)
    report.seconds = time.perf_counter() - began
    return report


def _runs(work: dict[str, range], jobs: int) -> Iterator[Run]:
    # Run the slowest scenarios first, so that all processes finish at about the same time.
    names = sorted(work, key=lambda name: -SCENARIOS[name].weight)
    chunks = [
        (name, work[name][at : at + size])
        for name in names
        for size in [max(1, CHUNK // SCENARIOS[name].weight)]
        for at in range(0, len(work[name]), size)
    ]
    if jobs == 1:
        for chunk in chunks:
            yield from _play_chunk(chunk)
        return
    with multiprocessing.get_context("fork").Pool(jobs, _tune_gc) as pool:
        for runs in pool.imap_unordered(_play_chunk, chunks):
            yield from runs


def _tune_gc() -> None:
    gc.freeze()  # these objects stay; the collector need not scan them again
    gc.set_threshold(50_000)


def _play_chunk(chunk: tuple[str, range]) -> list[Run]:
    name, seeds = chunk
    return [play(SCENARIOS[name], seed) for seed in seeds]
