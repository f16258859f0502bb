"""Finds the flags in the settings with which no supported k3s starts. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from kairos_engine_k3s.arguments import parse_arguments
from kairos_engine_k3s.dual_stack import families_of, is_network
from kairos_engine_k3s.flags import FLAGS, removed_flags
from kairos_engine_k3s.release import OLDEST_MINOR

RANGES = {name: FLAGS[name].default for name in ("cluster-cidr", "service-cidr")}
"""The flags for the address ranges, each with its default."""


def flag_mistakes(arguments: Sequence[str]) -> Iterator[str]:
    """Yield the words that follow the name of the setting `args` in each message. They quote no value."""
    given = parse_arguments(arguments)
    names = {each.name for each in given}
    for name, remedy in removed_flags((1, OLDEST_MINOR)).items():
        if name in names:
            yield f"has --{name}, which k3s no longer accepts: {remedy}"
    ranges = {name: ",".join(each.value or "" for each in given if each.name == name) for name in RANGES}
    invalid = [name for name, text in ranges.items() if text and not all(map(is_network, text.split(",")))]
    for name in invalid:
        yield f"has an invalid --{name}, so k3s would not start. Use a CIDR such as {RANGES[name]}"
    # A range that is not given here may be in k3s' own config file, or be inherited from the cluster.
    if not invalid and all(ranges.values()):
        pods, services = (set(families_of(text)) for text in ranges.values())
        if pods != services:
            yield "gives --cluster-cidr and --service-cidr different IP families, so k3s would not start"
