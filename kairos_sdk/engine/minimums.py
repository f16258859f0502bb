"""The memory and the cores that the manuals of the engines require. No I/O."""

from dataclasses import dataclass, replace

from kairos_core.cluster.fitness import Hardware

VISIBLE_MEMORY = 0.83
"""The part of the installed memory that MemTotal must show. kubeadm accepts 1,700 MB for its 2 GB."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Minimum:
    """The installed memory and the cores that an engine's manual requires for a role."""

    memory_mb: int
    cores: int = 1


# Sources: "Requirements" of k3s, "System requirements" of k0s, and "Installing kubeadm" of Kubernetes.
_MASTER_MINIMUMS = {
    "k3s": Minimum(memory_mb=2048, cores=2),
    "k0s": Minimum(memory_mb=1024),
    "kubeadm": Minimum(memory_mb=2048, cores=2),
}
_WORKER_MINIMUMS = {"k3s": Minimum(memory_mb=512), "k0s": Minimum(memory_mb=512), "kubeadm": Minimum(memory_mb=2048)}


def shortfall(hardware: Hardware, engine: str, *, as_master: bool) -> str:
    """Return what a machine lacks of an engine's minimum, or "" if nothing is known to be missing."""
    minimum = (_MASTER_MINIMUMS if as_master else _WORKER_MINIMUMS).get(engine)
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
