"""The invariant of a removal: each backup stays on another machine, or the command names it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence, Set
from contextlib import asynccontextmanager
from dataclasses import dataclass

from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.world import World

KEPT = 24
"""The number of the latest backups that retention never thins out."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Holdings:
    """The backups that some machines hold."""

    of_cluster: Sequence[str]  # their ids, newest first
    of_volumes: Mapping[str, Set[str]]  # their ids, by claim


@asynccontextmanager
async def keeps_or_names_backups(world: World, leaving: Host | None) -> AsyncIterator[None]:
    """Raise Violation if the commands in the context give up a machine, and lose a backup without saying so.

    A fault can lose backups by itself, or hide their holders from the plan. So a step with a fault is not judged.
    """
    if world.fault is not None:
        yield
        return
    before = await _holdings(world, world.live)
    first = len(world.terminal.outputs)
    yield
    said = "\n".join(world.terminal.outputs[first:])
    lost: list[str] = []

    async def is_all_kept() -> bool:
        after = await _holdings(world, [host for host in world.live if host is not leaving])
        lost[:] = silent_losses(before, after, said)
        return not lost

    try:
        await world.until("the backups are listed", is_all_kept)
    except Violation:
        problem = f"no machine has {', '.join(lost)} any more, but the command has only said:\n{said}"
        raise Violation(f"removal_keeps_or_names_backups: {problem}") from None


def silent_losses(before: Holdings, after: Holdings, said: str) -> Iterator[str]:
    """Yield each backup that is gone, unless the text names it or its volume, or a new backup has let it expire."""
    taken = [each for each in after.of_cluster if each not in before.of_cluster]
    for name in before.of_cluster[: max(0, KEPT - len(taken))] if taken else before.of_cluster:
        if name not in after.of_cluster and name not in said:
            yield f"the backup {name}"
    for claim, names in before.of_volumes.items():
        remaining = after.of_volumes.get(claim, frozenset())
        if remaining <= names and claim not in said:
            yield from (f"the backup {name} of {claim}" for name in sorted(names - remaining))


async def _holdings(world: World, hosts: Sequence[Host]) -> Holdings:
    names = {host.name for host in hosts}
    listing = await world.until("the bridge lists the backups", lambda: world.laptop.get("backups"))
    return Holdings(
        of_cluster=[each["id"] for each in listing["backups"] if names & {copy["name"] for copy in each["copies"]}],
        of_volumes={
            claim: {each.id for host in hosts for each in host.backups_of(claim)}
            for claim in world.model.contents.claims
        },
    )
