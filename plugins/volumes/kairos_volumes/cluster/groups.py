"""Finds the claims that pods use together, and what those pods mean for a backup. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import filterfalse
from pathlib import PurePosixPath

from kairos_core.yaml.tree import printable
from kairos_sdk.kubernetes.workloads import Use
from kairos_volumes.command_annotations import COMMAND
from kairos_volumes.volume import Volume

PROBE_SHARE = 0.8
"""The part of a liveness probe's limit that a freeze may take. The application needs the rest to answer again."""


def closure(claim: str, linked: Callable[[str], Iterable[str]]) -> set[str]:
    """Return a claim, and all that can be reached from it."""
    found = {claim}
    waiting = [claim]
    while waiting:
        new = set(linked(waiting.pop())) - found
        found |= new
        waiting += new
    return found


def describe_group(volumes: Mapping[str, Volume], uses: Mapping[str, Sequence[Use]]) -> Iterator[Volume]:
    """Add the fields that depend on pods to the volumes of one whole group. Both mappings are by claim."""

    frozen = {claim for claim, volume in volumes.items() if not volume.mode}
    is_unused = not any(use.templates for each in uses.values() for use in each)

    def written_with(claim: str) -> set[str]:
        if is_unused:  # the claims of one controller, whose next pod may write to all of them
            return frozen if claim in frozen else set()
        claims = [each.claims for use in uses[claim] for each in use.templates if each.claims.get(claim) is False]
        written = set[str]().union(*(filterfalse(is_read_only.get, is_read_only) for is_read_only in claims))
        return written & frozen if claim in frozen else set()

    group = _name_of(volumes)
    freeze_groups: dict[str, str] = {}
    for claim, volume in volumes.items():
        if claim not in freeze_groups:
            together = closure(claim, written_with)
            freeze_groups |= dict.fromkeys(together, _name_of(together))
        pods = [pod for use in uses[claim] for pod in use.pods]
        yield replace(
            volume,
            group=group,
            freeze_group=freeze_groups[claim],
            freeze_ms=_freeze_ms(uses[claim]),
            has_command=any(pod.phase == "Running" and COMMAND in pod.annotations for pod in pods),
        )


def taken_paths(group: Sequence[Volume], places: Iterable[tuple[str, str, Collection[str]]]) -> dict[str, str]:
    """Say for each Node on which a volume of a group would replace another one, or a directory that contains it.

    `places` are the name, the path and the Nodes of each PersistentVolume. Static ones often have the same path.
    """
    by_path = {PurePosixPath(each.path): each for each in group}
    taken: dict[str, str] = {}
    for name, path, nodes in places:
        for directory in (PurePosixPath(path), *PurePosixPath(path).parents) if path else ():
            volume = by_path.get(directory)
            if volume is not None and volume.name != name:
                reason = f"{volume.claim} needs {volume.path}, and there the PersistentVolume {name} has {path}"
                taken |= {node: printable(reason) for node in nodes if node != volume.node}
    return taken


def _name_of(claims: Collection[str]) -> str:
    return min(claims) if len(claims) > 1 else ""


def _freeze_ms(uses: Sequence[Use]) -> int:
    limits = [each.pause_limit for use in uses for each in use.templates if each.pause_limit is not None]
    return max(1, round(1000 * PROBE_SHARE * min(limits))) if limits else 0
