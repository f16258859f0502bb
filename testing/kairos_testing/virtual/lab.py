"""A lab of simulated machines, with the interface of the real one, and control over their clocks."""

from __future__ import annotations

import asyncio
import shutil
import signal
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NoReturn

from kairos_testing.isolation import ISOLATED
from kairos_testing.lab import Lab, LabError, Link, Machine, Output, Process
from kairos_testing.lab.file_system import FileSystem
from kairos_testing.lab.link import ipv4_of, mac_of
from kairos_testing.virtual import programs
from kairos_testing.virtual.system import files, processes
from kairos_testing.virtual.system import kernel as system
from kairos_testing.virtual.system.kernel import Computer, Sink, kernel

AWAKE = 0.05
"""The least number of seconds that machines run between two jumps of the clocks."""

_ENVIRONMENT = {"PATH": programs.PATH, "HOME": "/root", "LANG": "C.UTF-8", **ISOLATED}
_DIRECTORIES = ("/etc/kairos", "/etc/rancher", "/var/lib/kairos", "/var/log", "/usr/local/bin", "/root", "/run", "/tmp")
_VOLATILE = ("/run", "/proc", "/tmp")
_BOOT_TIME = (5.0, 30.0)

_MOVED = 150
"""The number above which machines get their later addresses."""


class VirtualLab(Lab):
    """Simulated machines on one LAN. `kairos_testing.virtual.run` creates it."""

    is_virtual = True

    def __init__(self) -> None:
        self.machines = []
        self.directory = Path(files.LAB)
        self.programs = self.directory / "bin"
        self.programs.mkdir()

    async def add(self, name: str, *, has_ipv6: bool = True) -> SimulatedMachine:
        if not has_ipv6:
            raise LabError("the virtual lab cannot imitate a kernel without IPv6. Use a real lab")
        machine = SimulatedMachine(name, len(self.machines) + 1, self.directory / name)
        self.machines.append(machine)
        await machine.power_on()
        return machine

    def change_address(self, machine: Machine) -> None:
        """Give a machine that is off an address that none has had, as a DHCP server may."""
        number = max(_MOVED, *(each.link.host for each in self.machines)) + 1
        computer = kernel.computers.pop(machine.ipv4)
        machine.link.host = number
        machine.ipv4 = computer.address = ipv4_of(number)
        kernel.computers[machine.ipv4] = computer

    async def skip(self, seconds: float) -> None:
        """At the next quiet moment, move all clocks forward, as if all machines were frozen together."""
        await asyncio.to_thread(kernel.skip, seconds)

    async def pass_time(self, seconds: float, *, jump: float) -> None:
        """Let time pass in jumps of `jump` seconds. After each, the due timers fire once, and finish their work.

        This shows what depends on dates, but not what grows with the number of polls.
        """
        end = kernel.now + seconds
        while kernel.now < end:
            await self.skip(min(jump, end - kernel.now))
            await asyncio.sleep(AWAKE)


class SimulatedMachine(Machine):
    """A machine in virtual time. It has only the programs in `kairos_testing.virtual.programs`."""

    def __init__(self, name: str, number: int, directory: Path) -> None:
        self._computer = Computer(name, ipv4_of(number), files.resolve(directory / "disk"), is_on=False)
        super().__init__(name, _SimulatedLink(number, self._computer), directory, _ENVIRONMENT)
        kernel.computers[self.ipv4] = self._computer

    def path(self, inside: str) -> Path:
        if not self._computer.is_on:
            raise LabError(f"{self.name} is switched off")
        return Path(f"{self.directory}/disk{inside}")

    async def power_on(self) -> None:
        computer = self._computer
        if computer.is_on:
            return
        computer.is_on = True
        computer.is_connected = True
        computer.blocked = frozenset()
        computer.booted = kernel.now - kernel.delays.uniform(*_BOOT_TIME)
        computer.slept = 0.0
        computer.skipped = 0.0
        for name in _VOLATILE:
            shutil.rmtree(self.path(name), ignore_errors=True)
        for name in _DIRECTORIES:
            self.path(name).mkdir(parents=True, exist_ok=True)
        for name, text in self._system_files().items():
            self.path(name).parent.mkdir(parents=True, exist_ok=True)
            self.path(name).write_text(f"{text}\n")
        self.path(programs.RESTIC).chmod(0o755)
        for start in (*self.before_init, *self.on_boot):
            await start(self)

    async def power_off(self) -> None:
        self._computer.is_on = False
        self._computer.stopped = None
        self._computer.suspended_at = None
        for process in [each for each in kernel.processes.values() if each.computer is self._computer]:
            process.end(-signal.SIGKILL)
        await asyncio.sleep(0.001)

    async def freeze(self) -> None:
        if self._computer.stopped is None:
            self._computer.stopped = []

    async def suspend(self) -> None:
        """Like `freeze`, but the monotonic clock stops too, and the machine leaves the network."""
        await self.freeze()
        self._computer.is_connected = False
        self._computer.suspended_at = kernel.now

    async def resume(self) -> None:
        computer = self._computer
        if computer.suspended_at is not None:
            computer.slept += kernel.now - computer.suspended_at
            computer.is_connected = True
            computer.suspended_at = None
        due = computer.stopped or []
        computer.stopped = None
        for thread in due:
            kernel.at(0.0, thread.resume, thread.turn)

    def set_clock_error(self, seconds: float) -> None:
        """Set the wall clock ahead of the true time, or behind it. The error survives a power cut."""
        self._computer.clock_error = seconds

    def set_fsync_time(self, seconds: float) -> None:
        """Let each fsync take that long, as on a slow SD card. This survives a power cut and a new disk."""
        self._computer.fsync_time = seconds

    def set_cpu(self, name: str) -> None:
        """Let `uname -m` print this name, such as aarch64. Call it before the agent starts."""
        self._computer.cpu = name

    def written_at(self, file: Path) -> float:
        """Return when a file's content was last changed, or 0. Its modification time may have been set since then."""
        return files.disks.written.get(file.stat().st_ino, 0.0)

    def file_system(self, directory: str) -> FileSystem:
        return _SimulatedFileSystem(self._computer, directory)

    async def call[T](self, function: Callable[[], T]) -> T:
        self.path("/")
        result: list[T | Exception] = []

        def main() -> None:
            try:
                result.append(function())
            except Exception as error:
                result.append(error)

        process = system.Process(self._computer, next(kernel.numbers), ["test"], _ENVIRONMENT, len, len)
        kernel.processes[process.pid] = process
        process.start(main)
        await _Started(process).wait()
        if not result:
            raise LabError(f"{self.name} is switched off")
        if isinstance(result[0], Exception):
            raise result[0]
        return result[0]

    async def start(self, *command: str, env: Mapping[str, str] | None = None, log: str = "") -> Process:
        name = Path(command[0]).name
        file = self.directory / "log" / f"{log or name}.log"
        output = file.open("ab", buffering=0)
        process = self._spawn(command, env, output.write, output.write)
        process.on_exit.append(output.close)
        return Process(name, file, _Started(process))

    async def run(
        self, *command: str, check: bool = True, env: Mapping[str, str] | None = None, timeout: float = 30.0
    ) -> Output:
        stdout = bytearray()
        stderr = bytearray()
        process = self._spawn(command, env, stdout.extend, stderr.extend)
        try:
            async with asyncio.timeout(timeout):
                output = Output(await _Started(process).wait(), stdout.decode(), stderr.decode())
        except TimeoutError:
            process.kill(signal.SIGKILL)
            raise LabError(f"{self.name}: {command[0]} did not end within {timeout:g} s") from None
        if check:
            self._require_success(command, output)
        return output

    @property
    def _on(self) -> NoReturn:
        raise LabError(f"{self.name} is simulated, so it has no namespaces. Use a real lab for this")

    def _spawn(
        self, command: Sequence[str], env: Mapping[str, str] | None, stdout: Sink, stderr: Sink
    ) -> system.Process:
        self.path("/")
        try:
            return processes.spawn(self._computer, command, {**_ENVIRONMENT, **(env or {})}, stdout, stderr)
        except FileNotFoundError:
            raise LabError(f"{self.name} is simulated, and has no program {command[0]}") from None

    def _system_files(self) -> dict[str, object]:
        return {
            "/etc/hosts": "127.0.0.1 localhost",
            "/etc/machine-id": self.machine_id,
            "/etc/os-release": 'ID=debian\nPRETTY_NAME="Simulated Linux"',
            "/proc/1/stat": f"1 (init) S 0 {'0 ' * 17}1",
            "/proc/meminfo": "MemTotal: 8000000 kB\nMemAvailable: 6000000 kB",
            "/proc/self/mountinfo": "1 0 8:1 / / rw - ext4 /dev/sda rw",
            "/proc/self/mounts": "/dev/sda / ext4 rw 0 0",
            "/proc/sys/kernel/random/boot_id": uuid.uuid4(),
            "/sys/class/net/eth0/address": mac_of(self.link.host),
            "/sys/class/net/eth0/carrier": 1,
            "/sys/fs/cgroup/cgroup.controllers": "cpuset cpu io memory pids",
            programs.RESTIC: "#!/bin/sh",
        }


class _SimulatedLink(Link):
    def __init__(self, host: int, computer: Computer) -> None:
        self.host = host
        self._computer = computer

    async def down(self) -> None:
        self._computer.is_connected = False

    async def up(self) -> None:
        self._computer.is_connected = True

    async def block(self, hosts: Iterable[int]) -> None:
        self._computer.blocked = frozenset(map(ipv4_of, hosts))

    async def loss(self, percent: int) -> None:
        raise LabError("a simulated link loses no packets. Use a real lab for this")


class _SimulatedFileSystem(FileSystem):
    def __init__(self, computer: Computer, directory: str) -> None:
        self._computer = computer
        self._directory = directory

    async def fill(self) -> None:
        self._computer.full = (self._directory,)

    async def free(self) -> None:
        self._computer.full = ()

    def erase(self) -> None:
        self._computer.full = ()  # its files are part of the machine's disk


class _Started:
    """A simulated process, as the test sees it."""

    def __init__(self, process: system.Process) -> None:
        self._process = process
        self._ended = asyncio.Event()
        loop = asyncio.get_running_loop()
        process.on_exit.append(lambda: loop.is_closed() or loop.call_soon_threadsafe(self._ended.set))

    @property
    def returncode(self) -> int | None:
        return self._process.code

    async def pid(self) -> int:
        return self._process.pid

    async def wait(self) -> int:
        await self._ended.wait()
        assert self._process.code is not None
        return self._process.code
