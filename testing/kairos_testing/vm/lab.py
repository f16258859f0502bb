"""Runs virtual machines on one Linux bridge in a namespace. The host's network is unchanged, and nothing remains."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType

from kairos_testing.lab import LabError
from kairos_testing.lab.namespaces import Namespaces, must_run
from kairos_testing.vm.bundle import make_bundle
from kairos_testing.vm.cable import Cable
from kairos_testing.vm.machine import MEMORY, Hardware, VirtualMachine
from kairos_testing.vm.requirements import check_requirements
from kairos_testing.vm.system import find_system

PREFIX4 = "192.168.78"
PREFIX6 = "fd78:7878:7878::"
HUB = f"{PREFIX4}.254"
"""The address of the bridge, which forwards nothing."""

_HUB_SCRIPT = Path(__file__).parents[1] / "lab/hub.sh"


class VirtualLab:
    """Virtual machines with Kairos and the test kit. `projects` lists the source directories of the core and plugins.

    Each outgoing frame is delayed by `delay_ms` plus or minus up to `jitter_ms`, which reorders frames, and `loss`
    percent are dropped. Raises LabError for invalid values.

    The machines can read the files in `shared`, under their names in the directory `SHARED`.
    """

    def __init__(
        self,
        projects: Sequence[Path],
        *,
        delay_ms: int = 0,
        jitter_ms: int = 0,
        loss: int = 0,
        shared: Sequence[Path] = (),
    ) -> None:
        self.machines: list[VirtualMachine] = []
        self._projects = projects
        self._shared = shared
        self._cable = Cable(delay_ms, jitter_ms, loss)
        self._hub: Namespaces | None = None

    async def __aenter__(self) -> VirtualLab:
        check_requirements()
        self.directory = Path(tempfile.mkdtemp(prefix="kairos-vm-"))
        try:
            # The hub is process 1 of its own pid namespace and exits with this process. The kernel then kills every
            # QEMU and removes the namespace, the bridge and the taps. The hub also deletes the directory.
            unshare = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--"]
            hub = ["sh", str(_HUB_SCRIPT), str(self.directory), HUB, f"{PREFIX6}fe"]
            self._hub = await Namespaces.make([*unshare, *hub], rootless=False)
            self._system = await asyncio.to_thread(find_system)
            self._bundle = await asyncio.to_thread(
                make_bundle, self._projects, self._system, self.directory, self._shared
            )
        except BaseException:
            await self._close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._close()

    async def boot(
        self, *names: str, clocks: Sequence[float] = (), megabytes: int = MEMORY, cpus: int = 1
    ) -> list[VirtualMachine]:
        """Start the named machines concurrently, and wait until all have booted. Raises LabError.

        `clocks` holds each machine's clock offset in seconds (default 0). `megabytes` is the memory of each.
        """
        offsets = [*clocks, *[0.0] * len(names)]
        made = [await self._add(name, offset, megabytes, cpus) for name, offset in zip(names, offsets, strict=False)]
        async with asyncio.TaskGroup() as tasks:
            for machine in made:
                tasks.create_task(machine.start(self._on.enter("net", "pid")))
        return made

    @property
    def _on(self) -> Namespaces:
        if self._hub is None:
            raise LabError("the test lab has not been started: use the lab in an async with statement")
        return self._hub

    async def _add(self, name: str, clock: float, megabytes: int, cpus: int) -> VirtualMachine:
        number = len(self.machines) + 1
        commands = f"tuntap add tap{number} mode tap\nlink set tap{number} master br0 up"
        await must_run([*self._on.enter("net"), "ip", "-batch", "-"], stdin=commands)
        link = f"lab.ipv4={PREFIX4}.{number}/24 lab.ipv6={PREFIX6}{number:x}/64 {self._cable.words()}"
        hardware = Hardware(number, clock, link, self._bundle, megabytes, cpus)
        machine = VirtualMachine(name, hardware, self._system, self.directory / name)
        self.machines.append(machine)
        return machine

    async def _close(self) -> None:
        for machine in self.machines:
            await machine.stop()
        if self._hub is not None:
            await self._hub.close()
        shutil.rmtree(self.directory, ignore_errors=True)  # the hub has already deleted it, if the hub started
