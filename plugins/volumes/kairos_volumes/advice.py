"""The advice that the status and the commands share. It begins with the step that loses nothing. No I/O."""

from __future__ import annotations

from kairos_core.model import Command, Remedy


def restore_if(condition: str, claim: str, command: str = "") -> Remedy:
    """Return the advice to restore a claim, with its cost. `command` replaces the plain command."""
    restore = Command(command or f"kairos volume restore {claim}")
    return Remedy(f"A restore loses the writes since its backup. If {condition}: ", restore)


def start_or_restore(machine: str, claim: str, command: str = "") -> Remedy:
    """Return the advice for a volume whose machine is offline."""
    return Remedy(f"Switch {machine} on. ", restore_if("that machine is lost", claim, command))


def mount_or_restore(claim: str) -> Remedy:
    """Return the advice for a volume whose directory is missing."""
    back_up = Command(f"kairos volume backup {claim}")
    mount = Remedy("If its disk is not mounted, mount it, restart its pods, and run `", back_up, "`. ")
    return Remedy(mount, restore_if("the data was deleted or is lost", claim))
