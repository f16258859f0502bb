"""One virtual machine: its QEMU arguments, its power control, and running commands inside it."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from kairos_testing.lab import LabError, Output, Process
from kairos_testing.vm.channel import Channel
from kairos_testing.vm.disk import make_layer
from kairos_testing.vm.guest import Guest
from kairos_testing.vm.requirements import has_kvm
from kairos_testing.vm.system import System

BOOTED = 180.0
"""The boot timeout in seconds. One boot takes 10 s without KVM; the margin is for three on a busy host."""

ANSWERED = 15.0
"""Seconds for a short command in a running machine, without KVM and on a busy host."""

MEMORY = 384
"""A machine's default memory in megabytes. It is enough for an agent and the fake k3s."""

TRANSLATED = 64
"""Megabytes of QEMU's translation cache for each `MEMORY` of a machine, without KVM. A larger cache slows down each
reset, which clears it. With a smaller one, QEMU translates a program as large as k3s again and again."""

STARTED = 600.0
"""Seconds in which a service must start. Without KVM, an agent can need more than systemd's default of 90."""

_WITHOUT_KVM = f"norandmaps systemd.default_timeout_start_sec={STARTED:.0f}"
"""Kernel parameters. If programs were loaded at random addresses, QEMU would translate them again for each process."""


@dataclass(frozen=True, slots=True)
class Hardware:
    """A VM's hardware. `clock` is its clock offset in seconds, and `link` has kernel parameters for its network."""

    number: int
    clock: float
    link: str
    bundle: Path
    megabytes: int = MEMORY
    cpus: int = 1

    @property
    def mac(self) -> str:
        """The hardware address: locally administered (IEEE 802, second bit of the first octet)."""
        return f"02:6b:61:69:76:{self.number:02x}"


class VirtualMachine:
    """A virtual machine that runs commands, reboots and can lose power. Created by `VirtualLab.boot`."""

    def __init__(self, name: str, hardware: Hardware, system: System, directory: Path) -> None:
        directory.mkdir()
        self.name = name
        self.directory = directory
        self.guest = Guest(name, directory / "guest")
        self._hardware = hardware
        self._system = system
        self._monitor = Channel(directory / "monitor")
        self._qemu: Process | None = None

    def __repr__(self) -> str:
        return f"VirtualMachine({self.name})"

    async def start(self, enter: list[str]) -> None:
        """Start QEMU and wait until the machine has booted. `enter` is the nsenter command prefix. Raises LabError."""
        make_layer(self._system.disk, self.directory / "disk.qcow2")
        log = self.directory / "qemu.log"
        self._qemu = await Process.spawn(enter, self._argv(), log, {"PATH": os.environ.get("PATH", os.defpath)})
        deadline = time.monotonic() + 30
        while not await self._is_monitored():
            if not self._qemu.is_running or time.monotonic() > deadline:
                raise LabError(f"QEMU does not start for {self.name}: {self._qemu.last_lines()}")
            await asyncio.sleep(0.05)
        await self._monitor.ask("qmp_capabilities")
        await self._booted()

    async def _is_monitored(self) -> bool:
        """Return True if QEMU accepts connections. The existence of its socket file does not prove that."""
        try:
            await self._monitor.open()
        except LabError:
            return False
        return True

    async def _booted(self, timeout: float = BOOTED) -> None:
        """Wait until the machine answers and systemd has started its units. Raises LabError."""
        try:
            await self.guest.wait(BOOTED)
        except LabError as error:
            raise LabError(f"{error}. The end of the VM's console output:\n{self._console()}") from None
        await self.run("systemctl", "is-system-running", "--wait", check=False, timeout=timeout)

    async def run(
        self,
        *command: str,
        check: bool = True,
        env: Mapping[str, str] | None = None,
        stdin: str = "",
        timeout: float = 60.0,
    ) -> Output:
        """Run a command to completion. Raises LabError on a timeout, or if `check` is set and the command fails."""
        output = await self.guest.run(command, env=env or {}, stdin=stdin.encode(), timeout=timeout)
        if check and output.code:
            said = " ".join((output.stderr or output.stdout).split())
            raise LabError(f"{self.name}: {command[0]} failed ({output.code}): {said or 'no output'}")
        return output

    async def write(self, path: str, text: str, mode: int = 0o644) -> None:
        """Write a file on the machine. Other users can read it only if `mode` allows that."""
        script = 'umask 077 && mkdir -p "$(dirname "$1")" && cat >"$1" && chmod "$2" "$1"'
        await self.run("sh", "-c", script, "write", path, f"{mode:o}", stdin=text)

    async def _boot_id(self) -> str:
        """Return the id of this boot. Source: random(4)."""
        return (await self.run("cat", "/proc/sys/kernel/random/boot_id")).stdout.strip()

    async def reboot(self, timeout: float = BOOTED) -> None:
        """Reboot cleanly through systemd, and wait until the machine is back. Raises LabError.

        `timeout` is the seconds in which its services must then start.
        """
        before = await self._boot_id()
        await self.guest.reboot()
        await self._is_back(before, timeout)

    async def reset(self) -> None:
        """Cut the power for a moment without a shutdown, and wait until the machine is back. Raises LabError."""
        before = await self._boot_id()
        await self._monitor.ask("system_reset")
        await self._is_back(before)

    async def _is_back(self, before: str, timeout: float = BOOTED) -> None:
        deadline = time.monotonic() + BOOTED
        now = before
        while now == before:
            if time.monotonic() > deadline:
                said = f"{self.name} did not boot again within {BOOTED:g} s"
                raise LabError(f"{said}. The end of the VM's console output:\n{self._console()}")
            await asyncio.sleep(0.5)
            with suppress(LabError, TimeoutError):  # the machine is shutting down, so responses are lost
                await self.guest.wait(BOOTED)
                async with asyncio.timeout(ANSWERED):
                    now = await self._boot_id()
        await self._booted(timeout)

    async def journal(self, unit: str, lines: int = 40) -> str:
        """Return the last lines of a systemd unit's journal since the current boot."""
        answer = await self.run(
            "journalctl", "-b", "-u", unit, "-o", "cat", "-n", str(lines), "--no-pager", check=False
        )
        return answer.stdout

    async def stop(self) -> None:
        """Switch the machine off permanently."""
        self.guest.close()
        self._monitor.close()
        if self._qemu is not None:
            await self._qemu.kill()

    def _console(self) -> str:
        console = self.directory / "console.log"
        text = console.read_text(errors="replace") if console.exists() else ""
        return "\n".join(text.splitlines()[-15:])

    def _argv(self) -> list[str]:
        hardware = self._hardware
        here = self.directory
        starts = datetime.now(UTC) + timedelta(seconds=hardware.clock)
        kernel = (
            "root=/dev/nvme0n1 rootfstype=ext4 rw console=ttyS0 quiet net.ifnames=0 mitigations=off panic=-1 audit=0 "
            f"systemd.show_status=0 systemd.hostname={self.name} systemd.machine_id={hardware.number:032x} "
            f"{hardware.link} {'' if has_kvm() else _WITHOUT_KVM}"
        )
        devices = (
            # Use one controller with two disks, since the order of two controllers is not stable.
            *("nvme,serial=lab", "nvme-ns,drive=disk,nsid=1", "nvme-ns,drive=bundle,nsid=2"),
            *(f"virtio-net-pci,netdev=lan,mac={hardware.mac}", "virtio-rng-pci"),
            *("virtio-serial-pci", "virtserialport,chardev=guest,name=org.qemu.guest_agent.0"),
        )
        return [
            *("qemu-system-x86_64", "-nodefaults", "-no-user-config", "-display", "none", "-machine", "q35"),
            *("-m", str(hardware.megabytes), "-smp", str(hardware.cpus), *_processor(hardware)),
            *("-kernel", str(self._system.kernel), "-append", kernel),
            *("-rtc", f"base={starts:%Y-%m-%dT%H:%M:%S}"),
            *("-chardev", f"file,id=console,path={here}/console.log", "-serial", "chardev:console"),
            # The host may cache writes: a reset still loses data that the machine has not synced.
            *("-drive", f"file={here}/disk.qcow2,if=none,id=disk,cache=unsafe,discard=unmap"),
            *("-drive", f"file={hardware.bundle},format=raw,readonly=on,if=none,id=bundle"),
            *("-netdev", f"tap,id=lan,ifname=tap{hardware.number},script=no,downscript=no"),
            *("-chardev", f"socket,id=guest,path={here}/guest,server=on,wait=off"),
            *("-qmp", f"unix:{here}/monitor,server=on,wait=off"),
            *(word for device in devices for word in ("-device", device)),
        ]


def _processor(hardware: Hardware) -> list[str]:
    if has_kvm():
        return ["-accel", "kvm", "-cpu", "host"]
    cache = TRANSLATED * hardware.megabytes // MEMORY
    # The simplest CPU model is the fastest to emulate: with newer ones, software uses expensive instructions.
    return ["-accel", f"tcg,thread=multi,tb-size={cache}", "-cpu", "qemu64"]
