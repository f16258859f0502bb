"""Says how to continue a copy outside the cluster without its writer, for a finding and for the plan of a removal."""

from __future__ import annotations

import shlex

from kairos_core.model import Command, Remedy
from kairos_fleet.definition.copies import MIRROR, ExpectedCopy


def title_of(copy: ExpectedCopy) -> str:
    """Return the words for a copy, with its place."""
    if copy.setting == MIRROR:
        return f"the copy outside the cluster that {MIRROR} sets up"
    return f"the outside copy in {copy.destination}"


def how_to_continue(copy: ExpectedCopy) -> Remedy:
    """Return the steps that give a copy another writer."""
    if copy.setting == MIRROR and copy.applied:
        return Remedy(f"apply a file with {MIRROR} to another machine: ", Command("kairos apply FILE --node NODE"))
    if copy.setting == MIRROR:
        return Remedy(f"set {MIRROR} in the files of another machine, and restart its agent")
    if copy.is_bucket:
        return Remedy("run: ", Command("kairos backup mirror DESTINATION --endpoint URL"))
    # A member has reported the path, so the command has it only if a shell leaves it alone.
    is_plain = copy.destination.startswith("/") and shlex.quote(copy.destination) == copy.destination
    command = Command(f"kairos backup mirror {copy.destination if is_plain else 'DIRECTORY'} --node NODE")
    return Remedy("mount the directory on another machine, and run: ", command)


def how_to_end(copy: ExpectedCopy) -> Command:
    """Return the command after which the cluster no longer expects a copy whose writer has gone."""
    if copy.applied:
        return Command(f"kairos apply --unset {copy.setting}")
    return Command(f"kairos ledger set values {copy.ending_key} true")
