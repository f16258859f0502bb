"""Decides which machines can be the masters, and explains the decision. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from kairos_core.cluster import fitness
from kairos_core.cluster.fitness import Hardware
from kairos_sdk.engine.minimums import judged_for

RECOMMENDED = 3
"""The fewest masters that survive the loss of one."""

MAX_SPARES = 2
"""Each spare is one more machine that can get the cluster's keys."""

MAX_REASONS = 10
"""Machines whose obstacle is printed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidate:
    """A machine. `obstacle` says why it should not be one of several masters, and is empty if it fits."""

    name: str
    site: str = ""
    obstacle: str = ""
    hardware: Hardware = field(default_factory=Hardware)


def fitting(machines: Sequence[Candidate], site: str | None = None) -> list[Candidate]:
    """Return the machines that fit at one site: by default, at the site that has most of them."""
    fit = [each for each in machines if not each.obstacle]
    if site is None:
        sites = [each.site for each in fit]
        site = max(dict.fromkeys(sites), key=sites.count, default="")
    return [each for each in fit if each.site == site]


def best(machines: Sequence[Candidate], masters: int, engine: str) -> list[Candidate]:
    """Return the machines that suit a master's role best. They are more than `masters` only if all are equal."""
    first = [machines[index] for index in fitness.equal_best(_hardware_of(machines, engine))]
    return first if len(first) >= masters else ranked(machines, engine)[:masters]


def ranked(machines: Sequence[Candidate], engine: str) -> list[Candidate]:
    """Sort machines by how well they suit a master's role. Equal ones keep their order."""
    return [machines[index] for index in fitness.ranked(_hardware_of(machines, engine))]


def _hardware_of(machines: Sequence[Candidate], engine: str) -> dict[int, Hardware]:
    return {index: judged_for(each.hardware, engine) for index, each in enumerate(machines)}


def describe_best(chosen: Sequence[Candidate], masters: int) -> str:
    """Return the line that names the machines that suit best, if others are kept out of the election."""
    return f"{_name_masters(chosen, masters)} The choice is by memory, then disk and cores."


def _name_masters(chosen: Sequence[Candidate], masters: int) -> str:
    title = "Master" if masters == 1 else "Masters"
    names = ", ".join(each.name for each in chosen)
    if len(chosen) == masters:
        return f"{title}: {names}."
    return f"{title}: {masters} of {names}. The machines elect {'it' if masters == 1 else 'them'}."


def explain_others(machines: Sequence[Candidate], chosen: Sequence[Candidate]) -> Iterator[str]:
    """Yield a line for each machine that is not among the chosen ones, which are all at one site."""
    others = [each for each in machines if each not in chosen]
    for each in others[:MAX_REASONS]:
        place = f"it is at the site {each.site}" if each.site else "it has no p2p.site"
        yield f"  {each.name}: {each.obstacle or f'{place}, and etcd needs all masters at one site'}"
    if len(others) > MAX_REASONS:
        yield f"  and {len(others) - MAX_REASONS} more"


def explain_one_master(machines: Sequence[Candidate]) -> Iterator[str]:
    """Yield the reason why a new cluster of these machines gets only one master."""
    if len(machines) == 1:
        yield "One master. To survive its loss, a cluster needs three machines."
    elif len(machines) < RECOMMENDED:
        yield "One master. To survive its loss, a cluster needs three machines: two masters stop if either one fails."
    else:
        yield "One master, because fewer than three machines of one site can run etcd:"
        yield from explain_others(machines, fitting(machines))
        yield "To get three masters anyway, add --masters 3 when you create a cluster."


def describe_plan(
    machines: Sequence[Candidate], masters: int, *, has_spares: bool, engine: str = "k3s"
) -> Iterator[str]:
    """Yield the lines that name the masters, the spares and the workers. At least `masters` machines must fit."""
    chosen = fitting(machines)
    electable = best(chosen, masters, engine)
    yield _name_masters(chosen, masters) if len(electable) == len(chosen) else describe_best(electable, masters)
    if has_spares and (spares := min(MAX_SPARES, len(chosen) - masters)):
        names = "these" if len(electable) == len(chosen) else ", ".join(each.name for each in chosen)
        yield f"Spares: {spares} more of {names}. A spare replaces a lost master, and then gets the cluster's keys."
    if len(chosen) < len(machines):
        yield "Only workers:"
        yield from explain_others(machines, chosen)


def choose_additional(master: Candidate, workers: Sequence[Candidate]) -> list[Candidate]:
    """Return the two workers with which a single master becomes three, or none if too few machines fit."""
    added = fitting(workers, master.site)[: RECOMMENDED - 1]
    return added if len(added) == RECOMMENDED - 1 and not master.obstacle else []
