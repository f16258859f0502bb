"""Makes a lab machine as small as a Raspberry Pi: a slow CPU, little memory and a slow disk.

    await limit_disk(machine, 20_000_000)  # first, because it restarts the machine
    await limit_cpu(machine, 0.15)
    await limit_memory(machine, 900 << 20)
    await show_memory(machine, 900 << 20, 700 << 20)

Each limit holds after a power cut, and a second call replaces the first. The three `limit_` functions need a lab with
`containers=True` or `systemd=True`. Sources: the kernel's admin-guide/cgroup-v2.rst and admin-guide/cgroup-v1/.
"""

from __future__ import annotations

import os
import re
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path

from kairos_testing.lab.machine import Machine
from kairos_testing.lab.namespaces import LabError, must_run

_CPU_PERIOD = 10_000
"""Microseconds. With the kernel's default of 100 ms, a machine would be fast for a moment and then stand still."""

_SHORTEST_QUOTA = 1000
"""Microseconds. The kernel accepts no less."""

_DISK_SIZE = "32G"
"""The image is sparse, so it takes only the space that the machine uses."""


async def limit_cpu(machine: Machine, cores: float) -> None:
    """Give all processes of a machine together the time of `cores` cores, at least 0.1. Raises LabError."""
    quota = round(cores * _CPU_PERIOD)
    if quota < _SHORTEST_QUOTA:
        raise LabError(f"cannot limit {machine.name} to {cores:g} cores; the minimum is 0.1")
    await _apply_at_every_boot(machine, _set_cpu, quota)


async def limit_memory(machine: Machine, size: int) -> None:
    """Give a machine `size` bytes of memory and no swap. Beyond that, the kernel kills one of its processes.

    Programs still read the host's size in /proc/meminfo, until you call `show_memory`. Raises LabError.
    """
    await _apply_at_every_boot(machine, _set_memory, size)


async def limit_disk(machine: Machine, bytes_per_second: int) -> None:
    """Limit how fast a machine reads its disk, and how fast it writes. The first call cuts the machine's power.

    That call moves the disk to a loop device, because a limit on the host's disk would delay the host's journal. From
    then on, only `Machine.path` reaches the files. Programs of the host are not on that disk.

    With cgroup v1, the kernel does not limit writes that nobody waits for. It also counts each cgroup separately, and
    a new one has no limit: call this again after a pod or a service has started. Raises LabError.
    """
    _cgroup(machine, "blkio")  # fails before the power is cut
    image = machine.directory / "disk.img"  # machine.sh mounts it
    if not image.exists():
        await machine.power_off()
        await _move_disk(machine.directory, image)
        await machine.power_on()
    await _apply_at_every_boot(machine, _set_disk, bytes_per_second)


async def show_memory(machine: Machine, total: int, available: int) -> None:
    """Let /proc/meminfo of a machine show these sizes in bytes, whatever it uses. Works in the virtual lab too."""
    await _apply_at_every_boot(machine, _set_meminfo, {"Total": total, "Free": available, "Available": available})


async def _apply_at_every_boot(machine: Machine, setter: Callable[..., Awaitable[None]], value: object) -> None:
    """Call a setter now and at each boot, in place of its earlier value. A boot creates new cgroups and mounts."""
    await setter(value, machine)
    others = [each for each in machine.before_init if not (isinstance(each, partial) and each.func is setter)]
    machine.before_init[:] = [*others, partial(setter, value)]


async def _set_cpu(quota: int, machine: Machine) -> None:
    group = _cgroup(machine, "cpu")
    if _is_cgroup_v2(machine):
        _write(group / "cpu.max", f"{quota} {_CPU_PERIOD}")
    else:
        _write(group / "cpu.cfs_period_us", _CPU_PERIOD)
        _write(group / "cpu.cfs_quota_us", quota)


async def _set_memory(size: int, machine: Machine) -> None:
    group = _cgroup(machine, "memory")
    if _is_cgroup_v2(machine):
        _write(group / "memory.max", size)
        if (group / "memory.swap.max").exists():
            _write(group / "memory.swap.max", 0)
    else:
        _write(group / "memory.limit_in_bytes", size)
        _write(group / "memory.swappiness", 0)


async def _set_disk(rate: int, machine: Machine) -> None:
    group = _cgroup(machine, "blkio")
    number = machine.path("/var/lib/kubelet").stat().st_dev
    device = f"{os.major(number)}:{os.minor(number)}"
    if _is_cgroup_v2(machine):
        _write(group / "io.max", f"{device} rbps={rate} wbps={rate}")
    else:
        for file in group.rglob("blkio.throttle.*_bps_device"):
            _write(file, f"{device} {rate}")


async def _set_meminfo(sizes: Mapping[str, int], machine: Machine) -> None:
    meminfo = machine.path("/proc/meminfo")
    text = meminfo.read_text()
    if meminfo.stat().st_size == 0:  # the kernel's own file, which cannot be written
        machine.path("/run/meminfo").write_text(text)
        await machine.run("mount", "--bind", "/run/meminfo", "/proc/meminfo")
    for name, size in sizes.items():
        label = f"Mem{name}:"
        text = re.sub(rf"(?m)^{label}.*", f"{label:<14}{size >> 10:>10} kB", text)
    with meminfo.open("r+") as file:  # a reader must never find it empty
        file.write(text)
        file.truncate()


async def _move_disk(directory: Path, image: Path) -> None:
    """Move the files of a machine that is off into a new ext4 image."""
    content = directory / "card"
    content.mkdir()
    for part in ("disk", "overlays"):
        (directory / part).rename(content / part)
        (directory / part).mkdir()
    # The image is sparse, so it reads as zeros without being initialized.
    options = ("-E", "lazy_itable_init=1,lazy_journal_init=1")
    await must_run(["mkfs.ext4", "-q", *options, "-d", str(content), str(image), _DISK_SIZE], timeout=600)


def _is_cgroup_v2(machine: Machine) -> bool:
    return machine.path("/sys/fs/cgroup/cgroup.controllers").exists()


def _cgroup(machine: Machine, controller: str) -> Path:
    """Return the cgroup of the whole machine. `controller` is the name of a hierarchy of cgroup v1."""
    if not machine.has_cgroups:  # it sees the host's
        raise LabError(f"{machine.name} has no cgroups of its own. Use a real lab with containers=True")
    root = machine.path("/sys/fs/cgroup")
    return root if _is_cgroup_v2(machine) else root / controller


def _write(file: Path, value: int | str) -> None:
    try:
        file.write_text(str(value))
    except OSError as error:
        raise LabError(f"cannot set {file.name} to {value}: {error.strerror}") from None
