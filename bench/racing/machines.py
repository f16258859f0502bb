"""Blank machines with systemd and SSH, and a laptop that has a release of k3s. None has a route out of the lab."""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from kairos_testing.kubernetes import fetch_kubernetes
from kairos_testing.lab import Lab, LabError, Machine
from kairos_testing.ssh_site import Site, new_site

COMMAND_TIMEOUT = 600.0

# Brings back the disk test of `kairos deploy`, and adds what k3s' installer and Ansible need.
_PREPARE = """\
rm /usr/local/bin/dd
install -d -m 1777 /var/lib/tmp
echo 'Defaults env_keep += TMPDIR' >>/etc/sudoers
printf 'Subsystem sftp internal-sftp\\nSetEnv TMPDIR=/var/lib/tmp\\n' >>/etc/ssh/lab_config
systemctl restart sshd
until ss -Htln sport = :22 | grep -q .; do sleep 0.05; done
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """What all trials share. `mbit` limits what each machine sends, unless it is 0."""

    release: Path
    version: str
    archive: Path  # of Kairos
    machines: int
    mbit: int
    is_verbose: bool


class Trial:
    """One lab, with a stopwatch. `release` is the directory on the laptop."""

    def __init__(self, site: Site, setup: Setup) -> None:
        self.site = site
        self.nodes = site.machines
        self.version = setup.version
        self.release = f"{site.home}/{setup.version}"
        self._is_verbose = setup.is_verbose
        self._began = time.monotonic()

    def restart_stopwatch(self) -> None:
        self._began = time.monotonic()

    def elapsed(self) -> float:
        return time.monotonic() - self._began

    def note(self, text: str) -> None:
        if self._is_verbose:
            print(f"{self.elapsed():7.2f} {text}", flush=True)

    def bytes_sent(self) -> int:
        """Return all that the laptop has sent."""
        return int(self.site.laptop.path("/sys/class/net/eth0/statistics/tx_bytes").read_text())

    async def sh(self, script: str) -> str:
        """Run shell commands as the laptop's user, and return their output. Raises LabError."""
        command = self.site.laptop.command_line(*self.site.command(script), env=self.site.env)
        process = await asyncio.create_subprocess_exec(
            *command, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
        )
        assert process.stdout is not None
        lines = []
        async with asyncio.timeout(COMMAND_TIMEOUT):
            async for line in process.stdout:
                lines.append(line.decode(errors="replace").rstrip())
                self.note(f"| {lines[-1]}")
            if await process.wait():
                raise LabError("\n".join([f"{script} has failed:", *lines[-15:]]))
        return "\n".join(lines)

    async def for_each(self, machines: Sequence[Machine], script: Callable[[Machine], str]) -> None:
        """Run the laptop's commands for several machines at once. Raises LabError."""
        await asyncio.gather(*(self.sh(script(each)) for each in machines))


@asynccontextmanager
async def blank_machines(setup: Setup) -> AsyncIterator[Trial]:
    """Yield a lab whose laptop has kubectl, the release, and the archive of Kairos in its cache."""
    kubectl = (await asyncio.to_thread(fetch_kubernetes)).kubectl_program
    async with Lab(systemd=True) as lab:
        site = await new_site(lab, await lab.add("laptop"), setup.archive)
        for name in ("KAIROS_K3S_URL", "KAIROS_K3S_CHANNEL_URL"):
            del site.env[name]
        for number in range(1, setup.machines + 1):
            machine = await site.add(f"node-{number}")
            await machine.run("sh", "-ec", _PREPARE)
        trial = Trial(site, setup)
        shutil.copytree(setup.release, site.file(setup.version))
        shutil.copy(kubectl, site.file("bin/kubectl"))
        await site.laptop.run("chown", "-R", "admin", trial.release, f"{site.home}/bin")
        for machine in lab.machines if setup.mbit else ():
            await machine.run(*f"tc qdisc add dev eth0 root tbf rate {setup.mbit}mbit burst 256k latency 50ms".split())
        yield trial
