"""Compares a machine's memory and cores with what the manual of its engine requires. No I/O."""

from dataclasses import replace

from kairos_core.cluster.fitness import Hardware
from kairos_sdk.engine.distributions import DISTRIBUTIONS

VISIBLE_MEMORY = 0.83
"""The part of the installed memory that MemTotal must show. kubeadm accepts 1,700 MB for its 2 GB."""


def shortfall(hardware: Hardware, engine: str, *, as_master: bool) -> str:
    """Return what a machine lacks of an engine's minimum, or "" if nothing is known to be missing."""
    known = (each for each in DISTRIBUTIONS if each.engine == engine)
    minimum = next((each.master_minimum if as_master else each.worker_minimum for each in known), None)
    if minimum is None:
        return ""
    present = []
    needed = []
    if hardware.memory_kb and hardware.memory_kb >> 10 < minimum.memory_mb * VISIBLE_MEMORY:
        present.append(f"{hardware.memory_kb >> 10} MB of memory")
        needed.append(f"{minimum.memory_mb >> 10} GB" if minimum.memory_mb >= 1024 else f"{minimum.memory_mb} MB")
    if hardware.cores and hardware.cores < minimum.cores:
        present.append(f"{hardware.cores} core")
        needed.append(f"{minimum.cores} cores")
    if not present:
        return ""
    role = "master" if as_master else "worker"
    return f"it has {' and '.join(present)}, and {engine} needs {' and '.join(needed)} for a {role}"


def judged_for(hardware: Hardware, engine: str) -> Hardware:
    """Return the hardware with `is_too_small` set for an engine's master."""
    return replace(hardware, is_too_small=bool(shortfall(hardware, engine, as_master=True)))
