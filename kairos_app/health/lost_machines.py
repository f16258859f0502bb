"""The ends of the advice for an offline machine. They follow the step that loses nothing, and name their cost."""

from __future__ import annotations

from kairos_core.model import Command, Remedy

RESTORE = Command("kairos restore")

RESTORE_IF_LOST = Remedy("; a restore can lose recent changes, so only if it is permanently lost: ", RESTORE)


def remove_if_lost(name: str) -> Remedy:
    """Return the advice to remove a machine. `name` must be safe in a command."""
    cost = "; a removal gives up its local volumes, so only if it is permanently lost: "
    return Remedy(cost, Command(f"kairos node remove {name}"))
